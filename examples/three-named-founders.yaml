# Three founders, named.
# Only the named machines found the cluster; others wait and join.

machine:
  type: control-plane
  # Placeholder: musterd refuses it. Use the token of `musterctl init`.
  token: "abcdef.0123456789abcdefghijklmnop"
  discovery:
    mdns: false
    static:
      - "10.0.0.11"
      - "10.0.0.12"
      - "10.0.0.13"

cluster:
  clusterName: prod
  expect: 3
  # Exactly `expect` node names: the host name of each machine.
  founders: [cp-1, cp-2, cp-3]
  # Public keys of the operators. `musterctl init` writes yours.
  operators:
    - name: alice
      publicKey: "ed25519:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="
      role: admin

# Machines called worker-… are workers.
patches:
  - match:
      name: worker-*
    patch:
      machine:
        type: worker
