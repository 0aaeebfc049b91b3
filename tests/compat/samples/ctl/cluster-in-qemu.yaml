format: 4
name: demo
block: 10.77.3.0/24
nodes:
- name: cp-1
  role: control-plane
  address: "10.77.3.1"
  process: null
qemu:
  kubernetes: true
  memory: 2048
  bridge:
    pid: 7
    startTime: 123456
    bootId: a-boot
