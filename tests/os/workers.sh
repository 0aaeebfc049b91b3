# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `workers` of tests/os.sh. Machine 1 is the control plane, machine 2 boots the medium of `os image --worker`,
# and machine 3 is adopted before the cluster exists.

export memory=1024
start_network
musterctl init lab --control-planes 1 --bootstrap-window 0
key=a2V5LW9mLXRoZS1zZWNyZXRzLTAxMjM0NTY3ODlhYmM=
token=$(sed -n 's/^  token: "\(.*\)"/\1/p' lab/node.yaml)
sed -i "s/^cluster:/&\n  secretboxEncryptionSecret: $key/" lab/node.yaml
echo '  - {match: {mac: "52:54:00:00:00:03"}, patch: {machine: {network: {hostname: worker-3}}}}' >>lab/node.yaml

say 'kubeconfig without a terminal names the machines, and a worker is adopted before its cluster exists'
musterctl os image --from "$(built first raw)" -o 3.disk && truncate -s 8G 3.disk
make_disk 1 lab/node.yaml
# So musterctl permits no bootstrap yet.
ip route add blackhole 10.99.0.11
power_on 3
power_on 1
eventually 1200 refuses '10\.99\.0\.13.*waits for a configuration' musterctl kubeconfig
eventually 300 musterctl apply-config --nodes 10.99.0.13 --file lab/node.yaml
[[ ! -e $MUSTER_CONFIG/contexts/lab/authorities.pem ]]
ip route del blackhole 10.99.0.11
eventually 1200 musterctl members

say "a worker joins from its own medium, with the cluster's file as it is"
ctl os image --config lab/node.yaml --worker --from "$(built first raw)" -o 2.disk && truncate -s 8G 2.disk
power_on 2
healthy --members 3
second=$(ctl members -o json | jq -er '.members[] | select(.role == "worker") | .name | select(startswith("muster-"))')
nodes=(cp-1 "$second" worker-3)
file_of() { ctl read /config/node.yaml -n "$1"; }
token_of() { file_of "$1" | grep -E '^  token: "join'; }
tokens=$(token_of "$second" && token_of worker-3)

say 'os config changes the named node, and no other'
with_port() { sed "s/^machine:/&\n  fleetLock: {port: $1}/" lab/node.yaml >"$1.yaml" && echo "$1.yaml"; }
having() { for node in "${nodes[@]}"; do [[ $(file_of "$node") != *"port: $1"* ]] || printf '%s ' "$node"; done; }
[[ $(ctl os config --file lab/node.yaml -n all --dry-run -o json | jq -s 'any(.differs)') == false ]]
ctl os config --file "$(with_port 3331)" -n all --dry-run
[[ ! $(having 3331) ]]
ctl os config --file "$(with_port 3332)" -n "$second" </dev/null
[[ $(having 3332) == "$second " ]]
ctl os config --file "$(with_port 3333)" -n all </dev/null
[[ $(having 3333) == "${nodes[*]} " ]]
[[ $(token_of "$second" && token_of worker-3) == "$tokens" ]]

say "an admin of one node changes its settings, but not its admins"
public=$(musterctl operator keygen limited.key)
ctl operator add limited --role admin --nodes worker-3 --key "$public" --out for-limited
limited() { MUSTER_CONFIG=$work/limited ctl "$@"; }
limited context add for-limited --key limited.key
sed "s|publicKey: .*|publicKey: \"$public\"|" "$(with_port 3335)" >taken.yaml
refuses 'may not change cluster.operators' limited os config --file taken.yaml -n worker-3 --yes
limited os config --file "$(with_port 3334)" -n worker-3
[[ $(having 3334) == 'worker-3 ' && $(file_of worker-3) != *"$public"* ]]

say 'each disk has its own file, and no secret is in the memory or on the disk of a worker'
has_secret() { tar -cS "$1" | LC_ALL=C grep -czaF -e "$token" -e "$key" >/dev/null; }
stored() {
  debugfs -R 'cat /node.yaml' "$1.disk?offset=$(($(sfdisk --json "$1.disk" | jq '.partitiontable.partitions[6].start') * 512))" 2>/dev/null
}
for n in 1 2 3; do
  monitor $n "pmemsave 0 $((memory << 20)) \"$work/$n.memory\"" >/dev/null
  power_off $n
done
[[ $(stored 1) == "$(<3333.yaml)" && $(stored 2) == *'port: 3333'* && $(stored 3) == *'port: 3334'* ]]
for place in memory disk; do
  has_secret 1.$place || fail "the search finds no secret in the $place of the control plane"
  for n in 2 3; do ! has_secret $n.$place || fail "machine $n has a secret in its $place"; done
done
