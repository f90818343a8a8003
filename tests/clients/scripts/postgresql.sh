# Starts a PostgreSQL with the user and database `fleet`, for the manual's page.
mount -t tmpfs -o mode=1777 tmpfs /mnt
as_nobody() { (cd /mnt && setpriv --reuid=65534 --regid=65534 --clear-groups "$@"); }
as_nobody initdb /mnt/data --no-sync --username=fleet --auth=trust > /dev/null
as_nobody pg_ctl start --pgdata=/mnt/data --log=/mnt/log --options='-k /mnt'
createdb --host=localhost --username=fleet fleet
