# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `secure` of tests/os.sh.

# shellcheck source=tests/os/protection.sh
. "$repository/tests/os/protection.sh"
start_network
cut_power dnsmasq

say 'the first boot enrols the keys, and encrypts, also after a power cut; the network has no DHCP'
musterctl init lab --control-planes 1 --encrypt --static 10.99.0.21
sed -i 's|^machine:|&\n  network: {hostname: cp-1, interfaces: [{deviceSelector: {driver: virtio_net}, addresses: [10.99.0.21/24]}]}|' lab/node.yaml
musterctl os image --config lab/node.yaml --from "$(built signed raw)" -o 1.disk
truncate -s 8G 1.disk && mkdir 1.tpm
[[ $(found_on 1 "$(token)") ]]
power_on 1
has_header() { [[ $(partition 1 7 1 2>/dev/null | head -c 4 | tr -d '\0') == LUKS ]]; }
pause=0.3 eventually 1200 has_header
cut_power 1
[[ $(found_on 1 '"isEncrypting":true') ]]
power_on 1
shows 1 'state +ready'
healthy
prints 'cp-1 +on +LUKS2, TPM' ctl status
is_sealed 1
# This boot began without encryption, and cannot unseal either.
has_phases leave-initrd
has_no_secret 1
refuses 'is missing, and the disk is encrypted' ctl os config -n cp-1 --dry-run --file <(sed '/systemDiskEncryption:/,+1d' lab/node.yaml)

upgrade() { ctl upgrade --image "$(built "$1" release)" --sign --allow-outage --settle 5s --deadline 20m; }
forget_releases() { ctl release list -o json | jq -r '.releases[].version' | xargs -rn 1 musterctl --timeout 3m release remove; }

# Arguments: an image, the reason against it.
is_refused() {
  local booted
  booted=$(boot_id cp-1)
  refuses "$2" upgrade "$1"
  ctl rollout abort
  [[ $(boot_id cp-1) == "$booted" ]]
}

say 'an image that would not start, or not unlock, is refused before the reboot'
is_refused unsigned 'the firmware would refuse the image: no key'
is_refused other-policy 'the TPM would not unlock'
forget_releases

say 'an image that finds no TPM falls back by itself'
forget_console 1
upgrade no-tpm &>upgrade.log &
echo $! >upgrade.pid
shows 1 'os\.3 .slot b'
forget_console 1
shows 1 'os\.1 .slot a'
shows 1 'state +ready'
eventually 300 prints 'it returned to .*did not boot' ctl rollout status
cut_power upgrade
eventually 120 ctl rollout abort

say 'an upgrade unlocks by itself, and so does a rollback'
upgrade signed-second
runs cp-1 2
ctl rollback --allow-outage --watch --settle 5s --deadline 20m
runs cp-1 1
has_phases enter-initrd leave-initrd

say 'another recovery key replaces the first'
mv lab/recovery.key first.key
public=$(musterctl os recovery-key lab/recovery.key)
sed -i "s/recoveryKeys: .*/recoveryKeys: [$public]/" lab/node.yaml
ctl os config --file lab/node.yaml -n cp-1 --yes
passphrase 1 >/dev/null
power_off 1

say 'in another machine the disk stays locked, and gets its key only with the code of that console'
cp --sparse=always 1.disk 2.disk && mkdir 2.tpm
power_on 2
shows 2 'state +is locked'
eventually 60 refuses 'not the TPM that it was sealed to' unlock 10.99.0.21 --recovery-key lab/recovery.key
refuses 'does not have this code' unlock 10.99.0.21 --recovery-key lab/recovery.key --code <<<AAAA-AAAA-AAAA-AAAA
moved() { code_of 2 | unlock 10.99.0.21 --recovery-key lab/recovery.key --code --disk-of "$1"; }
refuses 'has the disk of cp-1' moved worker-1
moved cp-1
shows 2 'state +ready'
healthy
cut_power 2

say 'the same machine does not unseal for an image that the firmware starts, and whose policy another key has signed'
cp --sparse=always 1.disk 3.disk && cp -r 1.tpm 3.tpm && cp 1.vars 3.vars
mkdir other && tar -C other -xf "$(built other-policy release)"
start() { sfdisk --json 3.disk | jq ".partitiontable.partitions[$1 - 1].start * 512"; }
for place in 3:root:0 4:verity:32; do
  IFS=: read -r number file from <<<"$place"
  dd if="other/os-$file" of=3.disk bs=1M oflag=seek_bytes seek="$(start "$number")" conv=notrunc status=none
  sfdisk -q --part-uuid 3.disk "$number" "$(jq -r ".rootHash[$from:$from + 32]" other/os | sed -E 's/(.{8})(.{4})(.{4})(.{4})/\1-\2-\3-\4-/')"
done
mcopy -o -i "$(esp 3)" other/os-kernel ::EFI/muster/a.efi
power_on 3
shows 3 'state +is locked'
cut_power 3

say 'a thief who damages node.yaml cannot offer another'
cp --sparse=always 1.disk 3.disk && cp -r 1.tpm/. 3.tpm && cp 1.vars 3.vars
# With the passphrase, only to find and change that file.
partition 3 7 128 >config
passphrase 3 | cryptsetup reencrypt --decrypt --batch-mode --key-file - --header plain-header --force-offline-reencrypt config
block=$(debugfs -R 'blocks node.yaml' config 2>/dev/null | cut -d ' ' -f 1)
size=$(dumpe2fs -h config 2>/dev/null | sed -n 's/^Block size: *//p')
head -c 512 /dev/zero | dd of=3.disk oflag=seek_bytes seek=$(($(start 7) + (4 << 20) + block * size)) conv=notrunc status=none
MUSTER_CONFIG=$work/thief musterctl init thief --control-planes 1 --encrypt
mkdir volume && cp thief/node.yaml volume/user-data && touch volume/meta-data
xorriso -report_about SORRY -as mkisofs -V cidata -J -R -o volume.iso volume 2>/dev/null
forget_console 3
power_on 3 -cdrom volume.iso
shows 3 'state +cannot read /config/node.yaml'
cut_power 3

say 'after the TPM was cleared, a wrong key changes nothing, and the right one needs no console and no context'
"$repository/deploy/os/clear-tpm.sh" 1.tpm
forget_console 1
# The network of a platform does not replace its own.
echo '{version: 1, config: [{type: nameserver, address: [10.99.0.1]}]}' >volume/network-config
xorriso -report_about SORRY -as mkisofs -V cidata -J -R -o volume.iso volume 2>/dev/null
power_on 1 -cdrom volume.iso
shows 1 'state +is locked: its TPM was cleared'
before=$(header 1)
eventually 60 refuses 'no recovery key of this disk' unlock 10.99.0.21 --recovery-key first.key
refuses 'AGE-SECRET-KEY' unlock 10.99.0.21 --recovery-key lab/node.yaml
[[ $(header 1) == "$before" ]]
MUSTER_CONFIG=$work/none prints 'sealed its disk' unlock 10.99.0.21 --recovery-key lab/recovery.key
shows 1 'state +ready'
healthy
is_sealed 1
power_off 1

say 'a dbx that revokes the second image changes PCR 7; the node is unlocked, and refuses that image'
tar -xf "$(built signed-second release)" os-kernel
hash-to-efi-sig-list os-kernel dbx.esl
sign-efi-sig-list -k "$images/owner/KEK.key" -c "$images/owner/KEK.crt" dbx dbx.esl dbx.auth
PYTHONPATH=$repository/target/virt-firmware/usr/lib/python3/dist-packages /usr/bin/python3 -B -m virt.firmware.vars \
  --inplace 1.vars --set-dbx dbx.auth
forget_console 1
power_on 1
shows 1 'state +is locked'
eventually 60 unlock 10.99.0.21 --recovery-key lab/recovery.key
shows 1 'state +ready'
healthy
is_refused signed-second 'its dbx revokes it'
has_no_secret 1
