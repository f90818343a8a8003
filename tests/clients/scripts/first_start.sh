# The first screen and the choice of the admin port, with the default ports. Run by manual.sh.

# A terminal shows the screen and nothing else.
python3 -c 'import pty; pty.spawn(["flotilla", "start"])' > terminal.log &
eventually grep -q 'Not secured yet' terminal.log
grep 'Dashboard  *http://127.0.0.1:9100/#token='"$(cat flotilla-data/API_TOKEN)" terminal.log
grep 'Build  *not optimized' terminal.log
$(grep -o 'flotilla pub .* hi' terminal.log) -q 1 -r
[ "$($(grep -o 'flotilla sub .* hello' terminal.log) -C 1)" = hi ]

# A port that is in use comes with its remedy.
fails command flotilla start --data-dir unused 2> busy.log
grep '127.0.0.1:1883: .* --mqtt' busy.log

# Port 9100 is now in use. It is changed only if nothing has set it.
second=(start --data-dir second --mqtt 127.0.0.1:1884)
fails command flotilla "${second[@]}" --admin 127.0.0.1:9100
command flotilla "${second[@]}" > out.log 2> text.log &
eventually grep -q 'Not secured yet' text.log
grep 'export FLOTILLA_ADMIN=127.0.0.1:9101' text.log
printf 'listening admin http 127.0.0.1:9101\nlistening mqtt tcp 127.0.0.1:1884\n' | diff - out.log

# The commands on the screen close the gaps, and the next start knows it.
echo PASSWORD | $(grep -o 'flotilla ctl .* users add NAME' text.log)
eval "$(grep -o 'flotilla ctl .* rules add .*' text.log)"
kill -9 $!
fails wait $!
command flotilla "${second[@]}" 2> secured.log &
eventually grep -q 'Not secured yet' secured.log
fails grep -E 'No password|No access rules|\(new\)|raft_engine|#token=' secured.log

# A JSON log stays JSON, and has the warnings.
export FLOTILLA__LOG__FORMAT=json
command flotilla start --data-dir third --mqtt 0.0.0.0:1885 --insecure 2> json.log &
eventually grep -q 'ready for clients' json.log
eventually flotilla health --admin 127.0.0.1:9102
for warning in 'anonymous clients' 'not encrypted' 'admin port 9100' 'not optimized'; do
    grep "WARN.*$warning" json.log
done
fails grep -v '^{' json.log

fails grep -E 'INFO|listening' terminal.log
