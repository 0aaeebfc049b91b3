# shellcheck shell=bash
# Steps that the demos share; sourced.

# Prints a command, and runs it.
show() {
  printf '\n\033[1m%s\033[0m\n' "$*"
  "$@"
}

# Starts a Deployment, and calls its Service by name.
show_web() {
  show kubectl apply -f deploy/kubernetes/web.yaml
  show kubectl rollout status --timeout=5m deployment/web
  show kubectl exec deployment/web -- timeout 120 sh -c 'until timeout 5 wget -qO- http://web/hostname; do sleep 1; done'
}

# Prints the version that is some minor versions later: version, number.
later_version() {
  local major minor
  IFS=. read -r major minor _ <<<"$1"
  echo "$major.$((minor + $2)).0"
}
