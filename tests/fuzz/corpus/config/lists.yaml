machine:
  type: auto
  token: abcdef.0123456789abcdefghijklmnop
  disks: [{device: /dev/a, partitions: [{mountpoint: /var/mnt/a}, {name: raw}]}]
  network: {interfaces: [{interface: eth0, vlans: [{vlanId: 7}]}]}
cluster:
  clusterName: demo
  expect: 1
  operators: [{name: alice, publicKey: "ed25519:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=", role: admin}]
patches:
  - match: {name: a}
    patch:
      machine:
        disks: [{device: /dev/a, partitions: [{name: raw, $patch: delete}]}]
        network: {interfaces: [{$patch: replace}, {interface: eth1, mtu: null}]}
