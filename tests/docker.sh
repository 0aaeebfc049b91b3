#!/usr/bin/env bash
# Tests `musterctl cluster` with this machine's Docker: bad input, interruptions, the network, stop and start. All
# clusters are isolated. MUSTER_BIN has the programs.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=$(realpath "${MUSTER_BIN:-target/debug}") components=$PWD/target/${MUSTER_PREPARED:-kubernetes}
name=test-$$ image=muster.internal/node:test-$$ other=muster.internal/other:test-$$ holder=''
network=muster-$name guest=muster-guest-$$
deploy/prerequisites.sh jq
deploy/docker/prepare.sh "$bin" "$image"
home=$(mktemp -d)
export DOCKER_CONFIG=${DOCKER_CONFIG:-$HOME/.docker}
export HOME=$home XDG_STATE_HOME=$home/state MUSTER_CONFIG=$home/config KUBECONFIG=$home/kubeconfig
export PATH=$bin:$components:$PATH

cleanup() {
  [[ ! $holder ]] || kill "$holder" || true
  {
    docker rm --force --volumes "$guest" || true
    musterctl cluster destroy "$name" || true
    docker image rm "$image" "$other" || true
  } &>/dev/null
  rm -rf "$home"
}
trap cleanup EXIT

fail() { echo "docker.sh: $*" >&2 && exit 1; }
step() { echo "== $*"; }
create=(musterctl cluster create --provider docker --isolated --name "$name" --control-planes 1 --workers 0)

# refused CODE TEXT COMMAND...
refused() {
  local code=0 said
  said=$("${@:3}" 2>&1) || code=$?
  [[ $code == "$1" && $said == *"$2"* ]] || fail "expected exit code $1 and '$2' from ${*:3}, got $code: $said"
}

# Prints what the cluster has in Docker and in the user's files. Its id is that of the last `remember`.
id=none
remember() { id=$(docker network inspect --format '{{index .Labels "internal.muster.cluster"}}' "$network"); }
traces() {
  docker ps --all --quiet --filter "name=^$network-"
  docker network ls --quiet --filter "name=^$network\$"
  docker volume ls --quiet --filter "label=internal.muster.cluster=$id"
  find "$home" -path "*/$name*"
  grep -s "@$name" "$KUBECONFIG" || true
}
expect_nothing() { [[ $(traces) == '' ]] || fail "left behind: $(traces)"; }

# Starts `create` in the background, and returns once it has made a container.
begin_create() {
  "${create[@]}" --image "$image" 2>"$home/error" &
  until docker container inspect "$network-cp-1" &>/dev/null; do
    kill -0 $! || fail "create has ended: $(<"$home/error")"
    sleep 0.1
  done
  remember
}

step 'bad input changes nothing'
refused 1 'Docker does not answer' env DOCKER_HOST="unix://$home/none.sock" "${create[@]}"
refused 1 'neither a file nor an image' "${create[@]}" --image "$image"
head -c 100000 target/image/node.tar >"$home/cut.tar"
refused 1 'cannot load it' "${create[@]}" --image "$home/cut.tar"
tar -C "$home" -c cut.tar | docker import - "$other" >/dev/null
refused 1 'it is no node image' "${create[@]}" --image "$other"
docker network create --internal "$network" >/dev/null
(refused 1 "already has a network $network" "${create[@]}") || { docker network rm "$network" && exit 1; }
docker network rm "$network" >/dev/null
kubectl config set-context "admin@$name" >/dev/null
refused 1 "already has admin@$name" "${create[@]}"
kubectl config delete-context "admin@$name" >/dev/null
expect_nothing
docker load --quiet --input target/image/node.tar

step 'an interrupted create removes everything, and destroy does so after a killed one'
begin_create
kill -TERM $!
! wait $! || fail 'an interrupted create has succeeded'
grep -q 'the cluster was removed' "$home/error" || fail "$(<"$home/error")"
expect_nothing
begin_create
kill -KILL $!
wait $! 2>/dev/null || true
musterctl cluster destroy "$name"
expect_nothing

step 'a cluster is used through its published ports, and leaves the parameters of the kernel alone'
kubectl config set-context mine >/dev/null
parameters() { cat /proc/sys/{vm/{overcommit_memory,panic_on_oom},kernel/{panic,panic_on_oops,keys/root_max*}}; }
before=$(parameters)
"${create[@]}" --image "$image"
remember
[[ $(parameters) == "$before" ]] || fail 'a parameter of the kernel has changed'
read -r endpoint server < <(musterctl cluster show "$name" -o json | jq -r '.nodes[0] | "\(.endpoint) \(.server)"')
musterctl health --wait --endpoint "$endpoint" >/dev/null
musterctl kubeconfig --role view
servers=$(kubectl config view -o json | jq -r '[.clusters[].cluster.server] | unique | join(" ")')
[[ $endpoint == 127.0.0.1:* && $server == https://127.0.0.1:* && $servers == "$server" ]] || fail "servers: $servers"
kubectl config use-context "admin@$name"
token=$(sed -n 's/^ *token: "\(.*\)"/\1/p' "$XDG_STATE_HOME/muster/clusters/$name/node.yaml")
[[ $token && $(docker inspect "$network-cp-1") != *"$token"* ]] || fail 'docker inspect shows the token'
[[ $(docker exec "$network-cp-1" ip route show default) != *via* ]] || fail 'the node has a gateway'

step 'pods reach another container by name, which has no route to them'
docker create --pull=never --name "$guest" --network "$network" --dns 127.0.0.1 --cap-add NET_ADMIN \
  --entrypoint bash "$image" -c 'ip route delete default && exec /busybox httpd -f -h /etc' >/dev/null
docker cp /bin/busybox "$guest:/busybox"
docker start "$guest" >/dev/null
musterctl image import "$components/images/busybox.tar"
until kubectl get serviceaccount default &>/dev/null; do sleep 1; done
kubectl label namespace default pod-security.kubernetes.io/enforce=privileged
kubectl run cluster-dns --image muster.internal/busybox:1 --privileged -- sleep 1d
kubectl run node-dns --image muster.internal/busybox:1 --overrides '{"spec": {"dnsPolicy": "Default"}}' -- sleep 1d
reach_guest() {
  local pod
  for pod in cluster-dns node-dns; do
    SECONDS=0
    until [[ $(kubectl exec $pod -- timeout 10 wget -qO- "http://$guest/passwd" 2>&1) == root:* ]]; do
      ((SECONDS < 300)) || fail "$pod does not reach $guest: $(kubectl describe pod $pod)"
      sleep 2
    done
  done
}
reach_guest

step 'it is stopped, and starts again once its port is free'
musterctl cluster stop "$name"
[[ $(musterctl cluster list) == *'0 of 1 running'* ]] || fail 'it still runs'
busybox httpd -f -p "$endpoint" -h "$home/state" &
holder=$!
until busybox nc "${endpoint%:*}" "${endpoint#*:}" </dev/null &>/dev/null; do sleep 0.1; done
refused 1 "cannot publish port ${endpoint#*:}" musterctl cluster start "$name"
kill "$holder"
wait "$holder" || holder=''
musterctl cluster start "$name"
reach_guest

step 'destroy removes what create has made, and nothing else'
refused 1 'the cluster is in Docker at' env DOCKER_HOST="unix://$home/none.sock" musterctl cluster destroy "$name"
[[ $(docker volume ls --quiet --filter "label=internal.muster.cluster=$id") ]] || fail 'no volume has the label'
musterctl cluster destroy "$name"
expect_nothing
[[ $(kubectl config get-contexts -o name) == mine ]] || fail "the user's context is gone"
[[ $(docker ps --quiet --filter "name=^$guest\$") ]] || fail "the user's container is gone"
echo 'docker.sh: all checks passed'
