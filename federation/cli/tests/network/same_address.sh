# Both sites are 10.0.0.0/24 behind their own gateways, and advertise 10.0.0.2.
. "$CASES/prelude.sh"
world; for p in 'b rb' 'g rg'; do set -- $p; net $1 addr flush dev eth0; net $2 addr flush dev lan; addr $1 eth0 10.0.0.2/24; addr $2 lan 10.0.0.1/24; net $1 route replace default via 10.0.0.1; done
site b 10.0.0.2:7101; site g 10.0.0.2:7101; joined 2>&1 | grep -v request=
