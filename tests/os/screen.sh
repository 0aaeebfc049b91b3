# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `screen` of tests/os.sh. Its pictures stay in target/reports/os-screen.

pictures=$repository/target/reports/os-screen
mkdir -p "$pictures"

# Prints the text that the pixels on the monitor of machine N form.
screen() { monitor "$1" "screendump $work/screen.ppm" >/dev/null && "$repository/tests/os/screen-text.py" screen.ppm; }

# Waits until the monitor has all these patterns at once, and keeps its picture: N, name of the picture, patterns.
displays() {
  pause=3 eventually 1200 has_all "$1" "${@:3}"
  monitor "$1" "screendump $pictures/$2.png -f png" >/dev/null
}

has_all() {
  local text pattern
  text=$(screen "$1") && echo "$text"
  for pattern in "${@:2}"; do grep -Eq -- "$pattern" <<<"$text" || return; done
}

is_in_place() { [[ $(screen 1 | grep -n 'Muster OS') =~ ^1:[^$'\n']*$ ]]; }

# The card has a network of its own, so no other card can answer for it.
plug_card() { monitor 1 'device_add virtio-net-pci,bus=bay,netdev=late,mac=52:54:00:00:01:01,romfile=' >/dev/null; }
answers_on_card() { socat -u /dev/null TCP:10.98.0.11:50001,connect-timeout=2; }

start_network
ip tuntap add late mode tap && ip address add 10.98.0.1/24 dev late && ip link set late up
slot=(-device 'pcie-root-port,id=bay,chassis=1' -netdev 'tap,id=late,ifname=late,script=no,downscript=no')

musterctl init lab --control-planes 1
card='{deviceSelector: {hardwareAddr: "52:54:00:00:01:01"}, addresses: [10.98.0.11/24], vlans: [{vlanId: 7, addresses: [10.97.0.11/24]}]}'
sed -i "s|^machine:|&\\n  network: {interfaces: [$card]}\\n  install: {extraKernelArgs: ['console=ttyS1,115200']}|" lab/node.yaml

say "iPXE's plain chain boots the file, and the monitor is not black meanwhile"
mkdir www
musterctl os image --config lab/node.yaml --from "$(built first efi)" -o www/muster.efi
printf '#!ipxe\ndhcp\nchain http://10.99.0.1/muster.efi\n' >www/boot.ipxe
python3 -m http.server --bind 10.99.0.1 --directory www 80 &>http.log &
echo $! >http.pid && disown
# The lab's DHCP server names no file.
cut_power dnsmasq
dnsmasq --conf-file=/dev/null --port=0 --interface=lab --bind-interfaces --no-ping --user=root --dhcp-range=10.99.0.100,10.99.0.200 \
  --dhcp-host=52:54:00:00:00:01,10.99.0.11,cp-1 --dhcp-boot=http://10.99.0.1/boot.ipxe --dhcp-leasefile="$work/leases" \
  --pid-file="$work/dnsmasq.pid"
truncate -s 8G 1.disk
power_on 1 -kernel "$repository/target/ipxe/usr/lib/ipxe/ipxe.efi" -no-reboot -device VGA,xres=1024,yres=768 "${slot[@]}"
displays 1 starting '^ Muster OS .* up ' 'WORKING +starts'

say 'the monitor and the serial port have the same code, and the reason'
shows 1 'state +the machine has no interface'
displays 1 waiting 'Cluster +lab' 'Role +control-plane' 'Addresses +10\.99\.0\.11' 'Load +[0-9]' \
  'WAITING +the machine has no interface with 52:54:00:00:01:01' "Code +$(code_of 1)"
journal=$(code_of 1 | musterctl os logs 10.99.0.11 --code)
[[ $journal == *'has no interface'* && $journal != *"$(code_of 1)"* ]]

say 'keys and messages of the kernel leave the screen in place'
for key in z z z ctrl-c ctrl-s; do monitor 1 "sendkey $key" >/dev/null; done
for _ in {1..15}; do monitor 1 nmi >/dev/null; done
displays 1 messages 'NMI received' 'Cluster +lab' "Code +$(code_of 1)"
eventually 60 is_in_place
[[ $(screen 1) != *zzz* ]]

say 'a card that appears gets its address, and the installation goes on and shows its progress'
monitor 1 'block_set_io_throttle disk 0 0 3000000 0 0 0' >/dev/null
plug_card
eventually 300 answers_on_card
displays 1 installing 'WORKING +installs itself on /dev/vd' '#+ +[1-9][0-9]%' '10\.97\.0\.11'
monitor 1 'block_set_io_throttle disk 0 0 0 0 0 0' >/dev/null
eventually 1200 test ! -e 1.pid
refuses '' grep -aE 'watchdog did not stop|Unable to finalize' 1.console

say 'the installed machine uses the second serial port, and waits for the card again'
forget_console 1
power_on 1 -device VGA,xres=640,yres=480 "${slot[@]}" -serial "file:$work/second.console"
shows second 'state +the machine has no interface'
plug_card
shows second 'state +ready'
[[ $(console 1) != *'state  '* ]]
ctl -e 10.98.0.11 health
displays 1 ready 'Name +cp-1' 'slot a' 'READY +ready' 'etcd +ready' 'Disk .* GiB' '10\.98\.0\.11'
[[ $(screen 1) != *Code* ]]
monitor 1 system_powerdown >/dev/null
promptly 300 has_all 1 'shuts down'
cut_power 1

say 'a root that is not found is reported on the monitor and on the serial port'
sfdisk --quiet --delete 1.disk 3
power_on 1 -no-reboot -device VGA,xres=1024,yres=768 -serial "file:$work/second.console" \
  -smbios type=11,value=io.systemd.stub.kernel-cmdline-extra=systemd.default_device_timeout_sec=20
displays 1 no-root 'Muster OS .* starts' 'Timed out waiting for device' 'Muster OS cannot start'
shows second 'Timed out waiting for device'
eventually 300 test ! -e 1.pid
