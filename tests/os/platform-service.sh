#!/usr/bin/env bash
# Answers one request on standard input as Azure's metadata service and wire server do; for socat. The user data is the
# file `user-data` of the current directory, and `requests.log` gets each request with its status.
set -euo pipefail
export LC_ALL=C
read -r method path _
headers=''
while IFS=$'\r' read -r line && [[ $line ]]; do headers+="<${line,,}>"; done
sent='' body='' status=200
[[ ! $headers =~ content-length:\ ([0-9]+) ]] || read -r -N "${BASH_REMATCH[1]}" sent
[[ $path == /machine* ]] && needed='<x-ms-version: 2012-11-30>' || needed='<metadata: true>'
[[ $headers == *"$needed"* ]] || method=refused
case "$method $path" in
  refused*) status=400 ;;
  'GET /metadata/instance/compute?api-version='*)
    body='{"name": "cloud-2", "location": "westeurope", "zone": "1", "vmSize": "Standard_D2s_v5"}'
    ;;
  'GET /metadata/instance/compute/userData?api-version='*'&format=text') body=$(base64 -w 0 user-data) ;;
  'GET /machine/?comp=goalstate')
    body='<GoalState><Incarnation>1</Incarnation><Container><ContainerId>c</ContainerId><RoleInstanceList><RoleInstance>'
    body+='<InstanceId>i</InstanceId></RoleInstance></RoleInstanceList></Container></GoalState>'
    ;;
  'POST /machine/?comp=health') ;;
  *) status=404 ;;
esac
echo "$status $method $path $sent" >>requests.log
printf 'HTTP/1.1 %s -\r\nContent-Length: %s\r\nConnection: close\r\n\r\n%s' $status ${#body} "$body"
