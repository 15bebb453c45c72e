# A firewall begins to drop UDP from berlin to giga. The reason and the direction are reported.
. "$CASES/prelude.sh"
world; site b 10.1.0.2:7101; site g 10.2.0.2:7201; joined >/dev/null 2>&1; linked
no_udp 'oifname wan'
told() { f b site show giga | grep -qE 'no answer|cannot connect'; }
# The reason may be reported before the peer is suspected.
lost() { [ "$(state giga)" != connected ] && told; }
eventually lost; echo "site ls: $(state giga); site show tells why: rc=$(told; echo $?)"
f b doctor 2>&1 | grep -c '^giga\|giga: last seen' | sed 's/[1-9][0-9]*/doctor names giga/'
grep -v joined berlin.log | grep -q 'peer=giga' && echo "so does the log"
f b site probe giga 2>&1 | grep -o 'UDP from berlin to giga is closed'
f g site probe berlin 2>&1 | grep -o 'run `federation site probe giga` there'
