# shellcheck shell=bash
# Virtual machines on one bridge, in a network namespace without a route out; sourced. `work` has their files.
# Machine N has the MAC address 52:54:00:00:00:0N, and gets 10.99.0.1N by DHCP. Machine 1 also gets the name cp-1.
# shellcheck disable=SC2154 # variables of os.sh

# shellcheck source=tests/vm.sh
. tests/vm.sh
choose_processor

fail() { echo "FAILED: $*" >&2 && exit 1; }

# Repeats a command until it succeeds: seconds, command.
eventually() {
  local until=$((SECONDS + $1))
  until "${@:2}" &>"$work/last"; do
    ((SECONDS < until)) || { cat "$work/last" && fail "not within $1 s: ${*:2}"; }
    sleep "${pause:-2}"
  done
}

# The same, for a moment that must not be missed.
promptly() { pause=0.05 eventually "$@"; }

# Succeeds if a command succeeds and prints this pattern.
prints() {
  local output
  output=$("${@:2}" 2>&1) && grep -Eq -- "$1" <<<"$output" && return
  echo "expected /$1/ from ${*:2}: $output" >&2 && return 1
}

# Succeeds if a command fails and prints this pattern.
refuses() {
  local output
  ! output=$("${@:2}" 2>&1) && grep -Eq -- "$1" <<<"$output" && return
  echo "expected a failure with /$1/ from ${*:2}: $output" >&2 && return 1
}

# Makes the bridge, and a DHCP server without DNS. Its time server does not exist.
start_network() {
  ip link set lo up
  ip link add lab type bridge
  ip address add 10.99.0.1/24 dev lab
  ip link set lab up
  local n hosts=()
  for n in {1..9}; do hosts+=("--dhcp-host=52:54:00:00:00:0$n,10.99.0.1$n"); done
  hosts[0]+=,cp-1
  dnsmasq --conf-file=/dev/null --port=0 --interface=lab --bind-interfaces --no-ping --user=root \
    --dhcp-range=10.99.0.100,10.99.0.200 --dhcp-option=option:ntp-server,10.99.0.250 \
    --dhcp-leasefile="$work/leases" --pid-file="$work/dnsmasq.pid" "${hosts[@]}"
}

# Adds a port to the bridge, and the options of its network card to `card`: name, MAC address.
add_card() {
  ip link show "$1" &>/dev/null || { ip tuntap add "$1" mode tap && ip link set "$1" master lab up; }
  card+=(-netdev "tap,id=$1,ifname=$1,script=no,downscript=no" -device "virtio-net-pci,netdev=$1,mac=$2,romfile=")
}

# Starts machine N. Its disk is $work/N.disk. Arguments: N, further options of QEMU.
# With the directory $work/N.tpm, it has a TPM and Secure Boot, at first in setup mode. `architecture` may be arm64.
# With an empty `watchdog` it has none.
power_on() {
  local n=$1 card=() watchdog=${watchdog-i6300esb} firmware=OVMF/OVMF_CODE_4M.fd variables=OVMF/OVMF_VARS_4M.fd
  local qemu=(qemu-system-x86_64 -machine q35 "${processor[@]}")
  if [[ ${architecture-} == arm64 ]]; then
    qemu=(qemu-system-aarch64 -machine virt -cpu cortex-a72) firmware=AAVMF/AAVMF_CODE.fd variables=AAVMF/AAVMF_VARS.fd
  elif [[ -d $work/$n.tpm ]]; then
    swtpm socket --tpm2 --daemon --tpmstate "dir=$work/$n.tpm" --ctrl "type=unixio,path=$work/$n.swtpm" --pid "file=$work/tpm$n.pid"
    firmware=OVMF/OVMF_CODE_4M.secboot.fd
    set -- "$@" -machine smm=on -global driver=cfi.pflash01,property=secure,value=on -chardev "socket,id=swtpm,path=$work/$n.swtpm" \
      -tpmdev emulator,id=tpm,chardev=swtpm -device tpm-crb,tpmdev=tpm
  fi
  add_card "tap$n" "52:54:00:00:00:0$n"
  [[ -e $work/$n.vars ]] || cp "/usr/share/$variables" "$work/$n.vars"
  "${qemu[@]}" -m "${memory:-1536}" \
    -nodefaults -display none -daemonize -pidfile "$work/$n.pid" -uuid "00000000-0000-4000-8000-00000000000$n" \
    -chardev "file,id=console,path=$work/$n.console,append=on" -serial chardev:console \
    -monitor "unix:$work/$n.monitor,server,nowait" ${watchdog:+-device "$watchdog"} -device virtio-rng-pci "${card[@]}" \
    -drive "if=pflash,format=raw,readonly=on,file=/usr/share/$firmware" \
    -drive "if=pflash,format=raw,file=$work/$n.vars" "${@:2}" \
    -drive "if=none,id=disk,format=raw,cache=unsafe,discard=unmap,file=$work/$n.disk" \
    -device "virtio-blk-pci,drive=disk,serial=system-$n,bootindex=1"
}

cut_power() {
  local pid
  pid=$(cat "$work/$1.pid" 2>/dev/null) || return 0
  kill -KILL "$pid" 2>/dev/null || true
  tail --pid "$pid" -s 0.1 -f /dev/null
  rm -f "$work/$1.pid"
  cut_power "tpm$1"
}

# Ends everything that was started here.
stop_lab() {
  local file
  for file in "$work"/*.pid; do [[ ! -e $file ]] || cut_power "$(basename "$file" .pid)"; done
}

# Keeps the consoles if the part has failed: its exit code, its name.
end_part() {
  stop_lab
  if (($1)); then
    mkdir -p "$repository/target/reports/os-$2"
    find "$work" \( -name '*.console' -o -name '*.log' \) -print -exec tail -n 12 {} \; -exec cp -t "$repository/target/reports/os-$2" {} +
  fi
  rm -rf "$work"
}

# Waits until the command has ended: QEMU drops the command of a client that leaves while the monitor is busy.
monitor() { socat -t 120 - "UNIX-CONNECT:$work/$1.monitor" <<<"$2" | tr -d '\r'; }

# Presses the power button.
power_off() {
  monitor "$1" system_powerdown >/dev/null
  # Pods get their grace periods, and with -icount a machine's time is several times slower than the host's.
  eventually 1200 test ! -e "$work/$1.pid"
  cut_power "tpm$1"
}

console() { tr -d '\r' <"$work/$1.console"; }

# Waits for a line on the console of machine N: N, pattern.
shows() { eventually 1200 grep -Eaq -- "$2" "$work/$1.console"; }

# From now on, `console` and `shows` see only new lines.
forget_console() { cat "$work/$1.console" >>"$work/$1.earlier" && : >"$work/$1.console"; }

code_of() { console "$1" | awk '$1 == "code" { code = $2 } END { print code }'; }

say() { printf '\n-- %s (%d s)\n' "$1" "$SECONDS"; }

# Prints the path of an image's file: name, ending.
built() { echo "$images/$1/muster-os-${architecture:-amd64}.$2"; }

# Gives machine N a disk with the first image and a configuration: N, node.yaml.
make_disk() {
  musterctl os image --config "$2" --from "$(built first raw)" -o "$1.disk"
  truncate -s 8G "$1.disk"
}

# An emulated machine answers late.
ctl() { musterctl --timeout 3m "$@"; }

healthy() { eventually 1200 musterctl --timeout 30s health "$@"; }

# Succeeds if a node runs the image with this number: node, number.
runs() { prints "IMAGE_VERSION=.*\\+os\\.$2\"" ctl read /usr/lib/os-release -n "$1"; }

# Prints the JSON in the seed of the disk of machine N.
seed_of() {
  dd if="$1.disk" skip="$(sfdisk --json "$1.disk" | jq '.partitiontable.partitions[1].start')" count=1024 status=none | tail -c +89 | tr -d '\0'
}

# Until `expect_no_overlap`, notes each moment in which two of the machines 1 to 3 have no etcd that listens.
watch_overlaps() {
  (
    while sleep 1; do
      away=0
      for n in 1 2 3; do timeout 5 socat -u /dev/null "TCP:10.99.0.1$n:2379" 2>/dev/null || away=$((away + 1)); done
      ((away < 2)) || date >>"$work/overlaps"
    done
  ) &
  echo $! >"$work/watcher.pid"
}

expect_no_overlap() {
  cut_power watcher
  [[ ! -e $work/overlaps ]] || fail "two machines were away at $(cat "$work/overlaps")"
}

boot_id() { ctl read /proc/sys/kernel/random/boot_id -n "$1"; }
