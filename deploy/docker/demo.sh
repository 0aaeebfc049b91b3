#!/usr/bin/env bash
# `deploy/demo.sh --docker`.
#
#   demo.sh BIN [--check]
set -euo pipefail
cd "$(dirname "$0")/../.."
bin=$1 check=${2:-} name=demo options=() tag=''
components=$PWD/target/${MUSTER_PREPARED:-kubernetes}
export PATH=$bin:$components:$PATH
# shellcheck source=deploy/show.sh
. deploy/show.sh

cleanup() {
  status=$?
  [[ ! -e $home/cluster ]] || musterctl cluster destroy "$name" || exit
  docker image rm "$tag" &>/dev/null || true
  rm -rf "$home"
  exit "$status"
}

# The check touches no context or kubeconfig of the user, and its nodes have no route out.
if [[ $check ]]; then
  home=$(mktemp -d) name=demo-check-$$ tag=muster.internal/node:check-$$
  export MUSTER_CONFIG=$home/config KUBECONFIG=$home/kubeconfig DOCKER_CONFIG=${DOCKER_CONFIG:-$HOME/.docker}
  options=(--isolated --dir "$home/cluster")
  trap cleanup EXIT
fi
show deploy/docker/prepare.sh "$bin" ${tag:+"$tag"}
[[ ! $check ]] || export HOME=$home

show musterctl cluster create --provider docker --image target/image/node.tar --name "$name" "${options[@]}"
show musterctl cluster show "$name"
show kubectl get nodes
show musterctl image import "$components/images/busybox.tar"
show_web

if [[ $check ]]; then
  show musterctl cluster destroy "$name"
  [[ $(docker ps --all --quiet --filter "name=^muster-$name-") == '' && ! -e $KUBECONFIG ]] ||
    { echo 'demo.sh: the cluster has left containers or its kubeconfig' >&2; exit 1; }
  echo 'demo.sh: all checks passed'
  exit
fi
cat <<TEXT

The cluster is running. Try
  export PATH=$bin:$components:\$PATH
  kubectl get pods -o wide
  musterctl services -n all
  musterctl cluster power-cut cp-3  a power cut; 'musterctl cluster start' boots the node again
  musterctl cluster destroy         removes the cluster, also from your kubeconfig
TEXT
