package sessions

import "testing"

func TestParsePassiveOpensReadsTCPCounter(t *testing.T) {
	const text = `Ip: Forwarding DefaultTTL
Ip: 1 64
Tcp: RtoAlgorithm MaxConn ActiveOpens PassiveOpens
Tcp: 1 -1 7 42
Udp: InDatagrams
Udp: 3
`
	got, err := parseTCPCounter(text, "PassiveOpens")
	if err != nil {
		t.Fatalf("parseTCPCounter: %v", err)
	}
	if got != 42 {
		t.Errorf("parseTCPCounter = %d, want 42", got)
	}

	for _, text := range []string{
		"",
		"Tcp: PassiveOpens\n",
		"Tcp: ActiveOpens\nTcp: 7\n",
		"Tcp: PassiveOpens\nTcp:\n",
	} {
		if got, err := parseTCPCounter(text, "PassiveOpens"); err == nil {
			t.Errorf("parseTCPCounter(%q) = %d, want an error", text, got)
		}
	}

	if _, err := new(Set).PassiveOpens(); err != nil {
		t.Errorf("PassiveOpens of this host: %v", err)
	}
}
