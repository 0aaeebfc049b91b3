# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of assemble.sh
# The UKIs, the raw disk and the ISO; sourced.

loader=/usr/lib/systemd/boot/efi/systemd-bootx64.efi

# Arguments: the file, the command line, the initrds.
make_uki() {
  local initrds=("${@:3}")
  ukify build --output "$1" --linux "/boot/vmlinuz-$kernel" --uname "$kernel" --cmdline "$2" --os-release @os-release \
    "${initrds[@]/#/--initrd=}" &>ukify.log || { cat ukify.log >&2 && return 1; }
}

# Only slot A. The first boot adds the other partitions.
make_raw() {
  local uuids
  mkdir -p esp/{EFI/{BOOT,muster},loader/entries} repart.d
  cp $loader esp/EFI/BOOT/BOOTX64.EFI
  cp /srv/loader.conf esp/loader
  cp release/os-kernel esp/EFI/muster/a.efi
  cp release/os esp/EFI/muster/a.json
  # As init/os/src/entries.rs writes it.
  printf '%s\n' "title Muster OS $version" 'efi /EFI/muster/a.efi' "options roothash=$hash $line muster.extra=" \
    >esp/loader/entries/muster-1+3.conf
  mapfile -t uuids < <(fold -w 32 <<<"$hash")
  cp root/usr/lib/muster-os/repart.d/[1-4]0-*.conf repart.d
  echo CopyFiles=/mnt/esp:/ >>repart.d/10-esp.conf
  echo CopyBlocks=/mnt/seed >>repart.d/20-seed.conf
  printf '%s\n' CopyBlocks=/mnt/release/os-root "UUID=${uuids[0]}" >>repart.d/30-root-a.conf
  printf '%s\n' CopyBlocks=/mnt/release/os-verity "UUID=${uuids[1]}" >>repart.d/40-verity-a.conf
  systemd-repart --offline=yes --empty=create --size=auto --seed="${uuids[0]}" --definitions=repart.d --dry-run=no \
    "$made.raw" &>repart.log || { cat repart.log >&2 && return 1; }
}

# One file with everything. Its second initrd is not compressed, so that `musterctl os image` finds the seed.
make_live() {
  mkdir -p live/{etc,live,usr/lib/tmpfiles.d} live/muster-live
  ln release/os-root release/os-verity live/live
  cp release/os release/os-kernel seed /srv/loader.conf live/muster-live
  cp $loader live/muster-live/loader.efi
  echo "root /live/os-root /live/os-verity $hash panic-on-corruption,x-initrd.attach" >live/etc/veritytab
  echo 'C /run/muster-live 0700 - - - /muster-live' >live/usr/lib/tmpfiles.d/muster-live.conf
  archive live >live.img
  make_uki live.efi "root=/dev/mapper/root $line" initrd.img live.img
}

# The FAT image is a file of the ISO, and also a partition for a USB stick.
make_iso() {
  mkdir iso
  mkfs.fat -C --invariant -n MUSTER iso/efi.img $(($(stat -c %s live.efi) / 1000 + 4096 & ~31)) >/dev/null
  mmd -i iso/efi.img ::EFI ::EFI/BOOT
  mcopy -i iso/efi.img live.efi ::EFI/BOOT/BOOTX64.EFI
  xorriso -report_about SORRY -as mkisofs -V MUSTER_OS -e efi.img -no-emul-boot -efi-boot-part --efi-boot-image \
    -o "$made.iso" iso 2>iso.log || { cat iso.log >&2 && return 1; }
}
