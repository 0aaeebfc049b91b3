format: 2
name: demo
block: 10.77.3.0/24
nodes:
- name: cp-1
  role: control-plane
  address: "10.77.3.1"
  process: null
kubernetes:
  programs: /opt/kubernetes
  bridge:
    pid: 7
    startTime: 123456
    bootId: a-boot
