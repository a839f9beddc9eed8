# Builds the root of a small PostgreSQL image in $3, from the unpacked Debian packages in $1 (base) and $2 (PostgreSQL).
# Emulated machines would need minutes to unpack the complete packages.
base=$1 packages=$2
cd "$3"
chmod 755 .
home=$(cd "$packages" && echo usr/lib/postgresql/[0-9]*)
mkdir -p bin etc lib lib64 usr/share/zoneinfo "$home/bin" "$home/lib"
install -d -m 1777 tmp
install -d -o 999 -g 999 data
echo postgres:x:999:999::/data:/bin/sh > etc/passwd
echo postgres:x:999: > etc/group
cp /bin/busybox bin
for tool in sh sync; do ln -s busybox bin/$tool; done
# initdb asks this program for the system's locales.
printf '#!/bin/sh\necho C\n' > bin/locale
cp -a "$packages/usr/share/postgresql" usr/share
for module in amcheck dict_snowball plpgsql; do cp "$packages/$home/lib/$module.so" "$home/lib"; done

libraries=$(printf '%s/lib/x86_64-linux-gnu:' "$base" "$base/usr" "$packages" "$packages/usr")
for program in postgres initdb pgbench pg_amcheck; do
  cp "$packages/$home/bin/$program" "$home/bin"
  ln -s "/$home/bin/$program" bin
  /lib64/ld-linux-x86-64.so.2 --library-path "$libraries" --list "$home/bin/$program"
done | awk '$2 == "=>" { print $3 }' | sort -u | xargs cp -L -t lib
for loader in "$base/lib" "$base/usr/lib"; do
  loader=$loader/x86_64-linux-gnu/ld-linux-x86-64.so.2
  if [ -e "$loader" ]; then cp -L "$loader" lib64; fi
done

cat > bin/start <<'END'
#!/bin/sh -e
if [ ! -s "$PGDATA/PG_VERSION" ]; then
  initdb --data-checksums --wal-segsize 1 --no-sync -A trust
  echo host all all all trust >> "$PGDATA/pg_hba.conf"
  sync -f "$PGDATA"
fi
exec postgres -k /tmp --listen_addresses='*' --jit=off --shared_buffers=32MB "$@"
END
chmod +x bin/start bin/locale
