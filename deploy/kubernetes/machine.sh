#!/usr/bin/env bash
# Runs a command as if on a machine of its own, so that several nodes of Kubernetes fit on one. For local clusters
# and the tests; as root, in the node's network namespace. It is no protection against the command.
#
#   machine.sh DISK PROGRAMS COMMAND...
#   machine.sh --clean [PID...]          removes the cgroups of machines that have ended
#
# The machine has its own processes, mounts, cgroups and /run. Its /var/lib, /var/log and changes of /etc and /opt
# are in the directory DISK. The directory PROGRAMS is at /run/kubernetes. SIGKILL is its power cut.
# It never gets the real watchdog. Its own one switches it off.
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
cgroups=/sys/fs/cgroup

# Mounts the cgroups, and sets `parents` to the directories in which this process makes new ones.
mount_cgroups() {
  local id controllers path options
  # The options of cgroup v2 are the real machine's, and a mount replaces them.
  options=$(findmnt -fno FS-OPTIONS -t cgroup2 || findmnt -fno FS-OPTIONS -t cgroup2 -N 1) || options=rw
  ! mountpoint -q $cgroups || umount -R $cgroups
  if ! grep -q ':memory:' /proc/self/cgroup; then
    mount -t cgroup2 -o "$options" cgroup2 $cgroups
    parents=("$cgroups")
    return
  fi
  mount -t tmpfs -o mode=755 tmpfs $cgroups
  parents=()
  while IFS=: read -r id controllers path; do
    ((id)) || continue
    mount --mkdir -t cgroup -o "${controllers/#name=/none,name=}" cgroup "$cgroups/${controllers#name=}"
    parents+=("$cgroups/${controllers#name=}$path")
  done </proc/self/cgroup
}

# Moves this process into a new cgroup of this name.
enter_cgroup() {
  local parent file
  for parent in "${parents[@]}"; do
    mkdir -p "$parent/$1"
    for file in cpuset.cpus cpuset.mems; do
      [[ ! -e $parent/$file || ! -e $parent/$1/$file ]] || cat "$parent/$file" >"$parent/$1/$file"
    done
    echo $$ >"$parent/$1/cgroup.procs"
    if [[ -e $parent/cgroup.subtree_control ]]; then
      echo '+cpu +cpuset +memory +pids' >"$parent/cgroup.subtree_control"
    fi
  done
}

# Removes these cgroups of machines, unless the machine runs. One whose processes are still ending is left for the
# next time.
remove_cgroups() {
  local old
  for old; do
    grep -qs '^State:.[^ZX]' "/proc/${old##*-}/status" || find "$old" -depth -type d -delete 2>/dev/null || true
  done
}

# Stands in for a watchdog with a timeout of 3 s. A byte on the standard input starts or feeds it, and V stops it.
watchdog() {
  local byte
  while read -rn 1 byte; do
    while [[ $byte != V ]]; do
      read -rn 1 -t 3 byte || kill -KILL -1
    done
  done
}

case $1 in
  --outside)
    shift
    mount_cgroups
    for parent in "${parents[@]}"; do
      remove_cgroups "$parent"/muster-machine-*
    done
    if [[ $1 == --clean ]]; then
      # With cgroup v1, those of these machines are below the cgroup of the shell that has started them.
      for pid in "${@:2}"; do
        mapfile -t found < <(find $cgroups -type d -name "muster-machine-$pid" -prune 2>/dev/null)
        remove_cgroups "${found[@]}"
      done
      exit
    fi
    exec unshare --ipc --pid --kill-child --mount-proc "$0" --enter "muster-machine-$$" "$@"
    ;;
  --enter)
    # After the fork: a cgroup v2 with a process, the waiting unshare, cannot pass controllers on.
    mount_cgroups
    enter_cgroup "$2"
    exec unshare --cgroup "$0" --inside "${@:3}"
    ;;
  --inside)
    disk=$2 programs=$3
    shift 3
    umask 022
    mount -t tmpfs -o mode=755 tmpfs /run
    mount_cgroups
    enter_cgroup init
    mkdir -p "$disk"/{var/lib,var/log,etc,work,opt,work-opt}
    touch "$disk/etc/resolv.conf"
    mount --mkdir --bind "$programs" /run/kubernetes
    mount -t overlay -o "lowerdir=/etc,upperdir=$disk/etc,workdir=$disk/work" overlay /etc
    # Provisioners of local volumes and installers of CNI plugins write there.
    mount --mkdir -t overlay -o "lowerdir=/opt,upperdir=$disk/opt,workdir=$disk/work-opt" overlay /opt
    mount --bind "$disk/var/log" /var/log
    mount --bind "$disk/var/lib" /var/lib
    # kubelet would set these for the real machine.
    for parameter in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \
      kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
      cat "/proc/sys/$parameter" >"/run/${parameter##*/}"
      mount --bind "/run/${parameter##*/}" "/proc/sys/$parameter"
    done
    mkfifo -m 600 /run/machine-watchdog
    watchdog 0<>/run/machine-watchdog &
    mount --make-rshared /
    exec "$(PATH=/run/kubernetes:$PATH:/usr/libexec/catatonit command -v catatonit || echo catatonit)" -- "$@"
    ;;
  *) exec unshare --mount "$0" --outside "$@" ;;
esac
