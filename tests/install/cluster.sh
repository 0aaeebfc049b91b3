# shellcheck shell=bash
# shellcheck disable=SC2154,SC2016 # variables of tests/install.sh; the machines expand their commands
# The part `cluster` of tests/install.sh; sourced.

# Name of the image and the network, and prefix of the containers.
lab=muster-install-$$ containers=()

remove_containers() {
  ((${#containers[@]})) || return 0
  docker rm --force --volumes "${containers[@]}" >/dev/null
  docker network rm "$lab" >/dev/null
  docker rmi "$lab" >/dev/null
  containers=()
}

# Runs commands on a machine, in root's home.
on() {
  printf '%s# %s\n' "$1" "$2" >&2
  docker exec -i -w /root "$lab-$1" bash -euo pipefail -c "$2"
}

# Starts a machine with the package in root's home: name, last byte of the address, options of Docker.
machine() {
  local package=("$dist"/*.deb)
  containers+=("$lab-$1")
  docker run --detach --name "$lab-$1" --hostname "$1" --network "$lab" --ip "10.0.0.$2" --cgroupns private \
    --cap-add={SYS_ADMIN,NET_ADMIN,SYS_PTRACE,DAC_READ_SEARCH,SYSLOG} --security-opt={seccomp,apparmor}=unconfined \
    --tmpfs /run:exec --volume /var --volume "$PWD/tests/install/machine:/machine:ro" \
    --volume "${package[0]}:/root/${package[0]##*/}:ro" "${@:3}" "$lab" /machine >/dev/null
  on "$1" 'for _ in {1..60}; do systemctl is-active --quiet multi-user.target 2>/dev/null && exit; sleep 1; done; exit 1'
}

# Prints what an installation changes on a machine.
fingerprint() {
  on "$1" 'find /etc/{muster,systemd,sysctl.d} /opt -mindepth 1 \( -type d -print -o -printf "%p %i %T@\n" \) 2>/dev/null | sort || true
    ls -d /var/lib/muster /etc/muster 2>/dev/null || true; pgrep -x "musterd|etcd|kubelet" || true' </dev/null 2>/dev/null
}

# Expects an exit code and a message of a command, and that it changes nothing: machine, code, message, command.
refused() {
  local before output code=0
  before=$(fingerprint "$1")
  output=$(on "$1" "$4" 2>&1) || code=$?
  echo "$output"
  [[ $code == "$2" && $output == *"$3"* ]] || { echo "expected code $2 and: $3; got $code" >&2 && return 1; }
  diff <(echo "$before") <(fingerprint "$1")
}

# Makes the image of the machines from `base`, and their network.
create_lab() {
  command -v docker >/dev/null || deploy/prerequisites.sh docker.io
  docker import "$base" "$lab" >/dev/null
  # The host gets no address in it.
  docker network create --internal --subnet 10.0.0.0/24 -o com.docker.network.bridge.inhibit_ipv4=true "$lab" >/dev/null
}

part_cluster() {
  local node before
  create_lab
  machine operator 2 --volume "$(echo "$dist"/musterctl-*):/usr/local/bin/musterctl:ro" \
    --volume "$(echo "$dist"/kubectl-*):/usr/local/bin/kubectl:ro"

  on operator "$page_init"
  # An internal network of Docker drops foreign addresses, as a cloud does.
  on operator "sed -i 's/^cluster:/&\n  network: {routing: vxlan}/' prod/node.yaml"
  for node in 1 2 3; do
    machine "cp-$node" "1$node"
    on operator 'cat prod/node.yaml' | on "cp-$node" 'umask 077; cat >node.yaml'
    on "cp-$node" "$page_node" </dev/null 2>&1 | tee "$work/cp-$node"
  done
  grep -q 'installed; the node waits for' "$work/cp-1"
  grep -q 'the node has joined' "$work/cp-3"
  on operator "$page_connect"
  on operator 'musterctl health --wait && kubectl wait --for=condition=Ready node/cp-{1,2,3} --timeout=2m'

  before=$(fingerprint cp-1)
  on cp-1 'musterd install --config node.yaml'
  diff <(echo "$before") <(fingerprint cp-1)
  before=$(on cp-1 'pgrep -x musterd')
  [[ $(on cp-1 'echo "# a comment" >>node.yaml; musterd install --config node.yaml' 2>&1) == *'with --restart'* ]]
  [[ $(on cp-1 'pgrep -x musterd') == "$before" ]]
  on cp-1 'musterd install --config node.yaml --restart --wait 3m'
  [[ $(on cp-1 'pgrep -x musterd') != "$before" ]]
  refused cp-1 78 'names another' 'musterd uninstall --purge --config node.yaml'
  on operator 'musterctl init prod --kubernetes --out namesake --no-context >/dev/null; cat namesake/node.yaml' |
    refused cp-1 78 'belongs to another cluster' 'musterd install --config -'
  refused cp-1 78 'belongs to the cluster "prod"' \
    'sed "s/clusterName: .*/clusterName: other/" node.yaml | musterd install --config -'
  refused cp-1 78 'with its state in /var/lib/muster' 'systemctl is-active musterd; musterd install --config node.yaml --state-dir /var/other'
  check_worker
  remove_containers
}

# Bad input on a new machine, then the life of a worker whose state directory has an awkward name.
check_worker() {
  local install='musterd install --config worker.yaml' before
  machine worker-1 21
  on worker-1 'apt-get install -qq ./muster_*.deb >/dev/null'
  on operator 'musterctl token create --role worker --uses 1 --node-config -' | on worker-1 'cat >worker.yaml'
  refused worker-1 78 'run it with sudo' 'setpriv --reuid 65534 musterd install --config - <worker.yaml'
  refused worker-1 78 'does not run systemd' "unshare -m sh -c 'mount -t tmpfs none /run; $install'"
  refused worker-1 78 'invalid configuration' 'head -n 3 worker.yaml | musterd install --config -'
  refused worker-1 75 '/opt has 1 MiB free' "unshare -m sh -c 'mount -t tmpfs -o size=1m none /opt; $install'"
  refused worker-1 75 'MiB free' "unshare -m sh -c 'mount -t tmpfs -o size=1m none /var/lib; $install'"
  on worker-1 'echo "# mine" >/etc/sysctl.d/50-muster.conf'
  refused worker-1 78 'did not write /etc/sysctl.d/50-muster.conf' "$install"
  on worker-1 'rm /etc/sysctl.d/50-muster.conf'

  install+=" --wait 3m --state-dir '/var/lib/a b%h\$HOME'"
  on worker-1 "${install/worker.yaml/-} <worker.yaml"
  on operator 'musterctl health --wait --members 4 && kubectl wait --for=condition=Ready node/worker-1 --timeout=2m'

  on worker-1 'cp /usr/bin/musterd next && echo >>next && mv next /usr/bin/musterd'
  before=$(fingerprint worker-1)
  on worker-1 "$install"
  diff <(echo "$before") <(fingerprint worker-1)
  on worker-1 "$install --replace-binaries"' && cmp /usr/bin/musterd "/proc/$(pgrep -x musterd)/exe"'

  # Its token is used up, so it can only return as the same member.
  on worker-1 "musterd uninstall && musterd uninstall && ! pgrep -x 'musterd|kubelet' && $install"
  on worker-1 'musterd uninstall --purge && ! compgen -G "/var/lib/a b*" && [[ ! -e /etc/muster && ! -e /opt/muster-node ]]'
  on worker-1 '[[ -s /var/lib/misc/muster-former-token ]]'
  on worker-1 'code=0; musterd install --config worker.yaml || code=$?; musterd uninstall --purge && ((code == 78))'
}
