format: 3
name: demo
block: 10.77.3.0/24
nodes:
- name: cp-1
  role: control-plane
  address: "10.77.3.1"
  process: null
docker:
  id: c0ffee
  endpoint: unix:///var/run/docker.sock
  image: muster.internal/node:0.1.0
  network: muster-demo
  isolated: false
  ports:
    cp-1:
      operator: 20001
      kubernetes: 20002
kubeconfig:
  file: /home/me/.kube/config
  existed: true
