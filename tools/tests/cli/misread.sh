# A real page cache holds a wrong byte, of which the disk holds the right one. Arguments: the command, and the unit.
# Runs in an empty directory, with mounts of its own.
set -eu
seawall=$1
mkdir mnt
mkfs.ext4 -q -b 4096 image 64M
mount -o loop image mnt
touch mounted
"$seawall" create mnt/store --cluster 1 --node 1 --segment-bytes 4194304 --first-segment-bytes 4194304 --unit "$2"
seq --format 'entry %04.0f' 300 >lines
"$seawall" append mnt/store lines --batch 1 --quiet
umount mnt
put() { printf %s "$1" | dd of=image bs=1 seek="$at" conv=notrunc status=none; }
for entry in 0002 0151 0300; do
  at=$(grep -abo "entry $entry" image | head -n 1 | cut -d : -f 1)
  put X
  mount -o loop,ro image mnt
  if "$seawall" verify mnt/store; then exit 9; fi
  umount mnt
  mount -o loop,ro image mnt
  cat mnt/store/*.seg >/dev/null
  put e
  "$seawall" verify mnt/store
  "$seawall" read mnt/store | cmp - lines
  umount mnt
done
