# shellcheck shell=bash
# shellcheck disable=SC2154 # demo.sh sets check, home and cluster
# The steps of `deploy/demo.sh --kubernetes --failover`; sourced by demo.sh in this directory.

say() { printf '\n\033[1m# %s\033[0m\n' "$*"; }

fail() {
  echo "demo.sh: $*" >&2
  { kubectl get pods -o wide; musterctl health; musterctl events --tail 20; } >&2 || true
  exit 1
}

# Repeats a command for up to two minutes, which is less than Kubernetes waits before it gives up a pod.
await() {
  local deadline=$((SECONDS + 120))
  until "$@" &>/dev/null; do
    ((SECONDS < deadline)) || fail "timed out: $*"
    sleep 0.2
  done
}

address_of() { musterctl cluster show -o json | jq -r --arg name "$1" '.nodes[] | select(.name == $name) | .address'; }

boot_id_of() { kubectl get node "$1" -o 'jsonpath={.status.nodeInfo.bootID}'; }

# Gives each node the driver of the volume. kubelet must find it complete, so it is moved into place.
install_driver() {
  local kubelet
  for kubelet in "$cluster"/*/state/var/lib/kubelet; do
    install -D deploy/kubernetes/shared-volume.sh "$kubelet/new-driver/shared"
    mkdir -p "$kubelet/volumeplugins"
    mv "$kubelet/new-driver" "$kubelet/volumeplugins/muster~shared"
  done
}

is_armed() {
  musterctl config status -o json | jq -e 'all(.nodes[]; .state == "applied")' &&
    musterctl health -o json | jq -e 'any(.checks[]; .id == "fencing" and .result == "ok")'
}

# Calls the database through its Service, with these options of wget.
database() { timeout 1 busybox wget -qO- "$@" "$url"; }

has_event() { [[ $(musterctl events) == *"$1"* ]]; }

has_no_taint() { kubectl get node "$1" -o json | jq -e '.spec.taints == null'; }

show musterctl cluster create --kubernetes target/kubernetes --dir "$cluster"
show musterctl kubeconfig
show musterctl config patch -p '{machine: {fencing: true}}'

say 'a database with one replica, on a volume that every node can mount'
mkdir "$home/volume"
install_driver
sed "s|SHARED_DIRECTORY|$home/volume|" deploy/kubernetes/database.yaml | kubectl apply -f -
show kubectl rollout status --timeout=5m statefulset/database
show kubectl get pods -o wide
dead=$(kubectl get pod database-0 -o 'jsonpath={.spec.nodeName}')
[[ $dead == worker-1 ]] || fail "the database runs on $dead, not on the worker"
dead_address=$(address_of "$dead") first_boot=$(boot_id_of "$dead")
url=http://$(address_of cp-1):30080/cgi-bin/rows
await database
row="written on $dead at $(date +%T)"
say "a row is written to $url"
busybox wget -qO- --post-data "$row" "$url"

say 'waiting until every node is ready to fence itself'
await is_armed

if [[ $check ]]; then
  busybox ping -c 1 -W 5 "$dead_address" >/dev/null || fail "$dead answers no ping while it runs"
  exec {kubelet}<>"/dev/tcp/$dead_address/10250"
fi
cut_at=${EPOCHREALTIME//[^0-9]/}
show musterctl cluster power-cut "$dead"
if [[ $check ]]; then
  # A status above 128 is the time limit. A reset or an end of the connection gives 1.
  status=0
  read -r -t 1 -u "$kubelet" || status=$?
  ((status > 128)) || fail "$dead has closed a connection without power"
  exec {kubelet}>&-
  ! busybox ping -c 1 -W 1 "$dead_address" >/dev/null || fail "$dead answers a ping without power"
fi

say 'no command follows; waiting for the database'
await database
tenths=$(((${EPOCHREALTIME//[^0-9]/} - cut_at) / 100000))
answer=$(busybox wget -qO- "$url")
successor=${answer%%$'\n'*}
[[ $successor != "$dead" && $answer == "$successor"$'\n'"$row" ]] || fail "the database answers: $answer"
say "$((tenths / 10)).$((tenths % 10)) s after the power cut, the database answers from $successor: $row"
show kubectl get pods -o wide
await has_event fence-node

say "$dead gets its power back, and returns by itself"
show musterctl cluster start
await has_event lift-fence
await has_no_taint "$dead"
[[ $(boot_id_of "$dead") != "$first_boot" ]] || fail "$dead has its old boot id"
[[ $(busybox wget -qO- "$url") == "$answer" ]] || fail "the database has not stayed on $successor"
show kubectl get nodes
show musterctl events --tail 10
if [[ $check ]]; then
  echo 'demo.sh: all checks passed'
else
  cat <<TEXT

Only this shell reaches the cluster; 'exit' removes the cluster. Try
  busybox wget -qO- --post-data 'another row' $url
  kubectl get pods -o wide
  musterctl health
TEXT
fi
