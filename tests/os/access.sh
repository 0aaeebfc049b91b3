# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `access` of tests/os.sh.

start_network
musterctl init lab
# No node can write this file. So all three stay unready while Raft and etcd work, and open their maintenance mode after ten minutes.
sed 's|^machine:|&\n  audit: {file: /usr/audit.jsonl}|' lab/node.yaml >unready.yaml
sed 's|^machine:|&\n  network: {interfaces: [{interface: eth9}]}|' lab/node.yaml >mistaken.yaml
make_disk 1 mistaken.yaml
for n in 2 3; do make_disk $n unready.yaml; done
musterctl os image --from "$(built first raw)" -o 4.disk && truncate -s 8G 4.disk
image_key=$(seed_of 4 | jq -er .imageKey)
for n in 1 2 3; do power_on $n; done

say 'a mistake in node.yaml does not lock out the admin that the file names'
shows 1 'has no interface eth9'
eventually 120 musterctl apply-config --nodes 10.99.0.11 --file unready.yaml
for n in 1 2 3; do shows $n 'state +has joined.*audit'; done

say 'each machine has a key of its own, and a worker proves no control-plane machine'
power_on 4
shows 4 'waits for a configuration'
sed 's|^  type: .*|  type: worker\n  network: {hostname: worker-1}|' lab/node.yaml >worker.yaml
eventually 120 musterctl apply-config --nodes 10.99.0.14 --file worker.yaml
shows 4 'state +ready'
[[ $({ echo "$image_key" && for n in 1 2 3 4; do seed_of $n | jq -er .imageKey; done; } | sort -u | wc -l) == 5 ]]
[[ $(tar -cS 4.disk | LC_ALL=C grep -caF "$image_key") == 0 ]]

say 'every machine learns that an admin is removed'
founder=$(seed_of 4 | jq -er '.operators[0]') && key=$(musterctl operator keygen successor.key)
ctl operator add successor --key "$key" --role admin --out successor-context
successor() { MUSTER_CONFIG=$work/successor ctl "$@"; }
successor context add successor-context --key successor.key
name=$(ctl operator list -o json | jq -er --arg key "$founder" '.operators[] | select(.publicKey == $key).name')
successor operator remove "$name"
obeys_only() { [[ $(seed_of "$1" | jq -r '.operators | join(" ")') == "$2" ]]; }
for n in 1 2 3 4; do eventually 120 obeys_only $n "$key"; done

say 'one command repairs three unready voters, one at a time, and is audited'
for n in 1 2 3; do forget_console $n; done
for n in 1 2 3; do eventually 900 successor os logs 10.99.0.1$n --insecure; done
refuses 'is the member cp-1' successor os wipe 10.99.0.11 --insecure </dev/null
watch_overlaps
successor apply-config --nodes 10.99.0.11,10.99.0.12,10.99.0.13 --file lab/node.yaml --insecure --yes
for n in 1 2 3; do shows $n 'state +ready'; done
expect_no_overlap
successor audit --limit 0 -o json >audit.json
[[ $(jq -s '[.. | objects | select(.action? == "os-maintenance" and .actor == "successor" and (.subject | startswith("apply on")))] | length' audit.json) == 3 ]]

say 'the removed admin stays removed after a reset'
forget_console 4
successor reset worker-1 --yes --watch --settle 5s --deadline 20m
shows 4 'waits for a configuration'
eventually 120 successor os logs 10.99.0.14 --insecure
refuses "does not know this operator's key" musterctl apply-config --nodes 10.99.0.14 --file worker.yaml
sed 's|^  type: .*|  type: control-plane|' lab/node.yaml >control-plane.yaml
refuses 'has been a worker' musterctl apply-config --nodes 10.99.0.14 --file control-plane.yaml
# The file still names the founder, and without a network the machine learns nothing from its cluster.
nft add table bridge lab '{ chain forward { type filter hook forward priority 0; iifname tap4 drop; }; }'
successor apply-config --nodes 10.99.0.14 --file worker.yaml --insecure
obeys_only 4 "$key"
