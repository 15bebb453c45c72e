# One site is behind a gateway that allows only outbound connections. It still lends or borrows.
. "$CASES/prelude.sh"
world
case $1 in berlin) masquerade rb;; giga) masquerade rg;; esac
site b 10.1.0.2:7101; site g 10.2.0.2:7201; agent b b1 2; agent g g1 8
if [ "$1" = berlin ]; then f g invite 2>/dev/null >invitation; f b join - <invitation >/dev/null 2>&1; else joined >/dev/null 2>&1; fi
linked; spill one
