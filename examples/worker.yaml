# One worker that joins a running cluster with a token of its own.
# The token admits one worker and is good for a day. On the link of the cluster, mDNS can replace `static`.
# The `cluster` section is the one that the cluster was born with.

machine:
  type: worker
  # Placeholder: musterd refuses it. Use the token of `musterctl token create --role worker --uses 1`.
  token: "abcdef.0123456789abcdefghijklmnop"
  network:
    # For a file of one machine: the name that it must have.
    hostname: worker-1
  discovery:
    mdns: false
    static:
      - "10.0.0.11"
      - "10.0.0.12"
      - "10.0.0.13"

cluster:
  clusterName: prod
  expect: 3
  # Public keys of the operators. `musterctl init` writes yours.
  operators:
    - name: alice
      publicKey: "ed25519:AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE="
      role: admin
