password: none
# The tag of a Deployment's image; without one, there is no Deployment.
tag: ""
command: sleep 99999
# The replicas of a StatefulSet whose claims Kubernetes deletes with it. No pod of it is ever scheduled. A text leaves the field out.
members: null
claim: false
extra: false
# The kind of an object of the group example.com.
custom: ""
# The port of a Service.
service: 0
