package sessions

import "testing"

func TestParsePassiveOpensReadsTCPCounter(t *testing.T) {
	const text = "Ip: Forwarding DefaultTTL\nIp: 1 64\nTcp: RtoAlgorithm MaxConn ActiveOpens PassiveOpens\nTcp: 1 -1 7 42\nUdp: InDatagrams\nUdp: 3\n"
	if n, err := parsePassiveOpens(text); n != 42 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
	for _, text := range []string{"", "Tcp: PassiveOpens\n", "Tcp: ActiveOpens\nTcp: 7\n", "Tcp: PassiveOpens\nTcp:\n"} {
		if n, err := parsePassiveOpens(text); err == nil {
			t.Errorf("%q: %d", text, n)
		}
	}
	if _, err := new(Set).PassiveOpens(); err != nil {
		t.Error(err)
	}
}
