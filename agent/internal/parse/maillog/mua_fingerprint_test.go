package maillog

import (
	"fmt"
	"testing"
)

func TestMUAFingerprintDistinguishesMailClients(t *testing.T) {
	programs := [][2]string{
		{"<0f3c9c2e-6b1e-4a2c-9f3d-8e1a2b3c4d5e@example.org>", "<77aa9c2e-6b1e-4fff-9000-8e1a2b3c4d5e@example.org>"},
		{"<5E2C1B0A-6B1E-4A2C-9F3D-8E1A2B3C4D5E@example.org>", "<4E2C1B0A-6B1E-4A2C-9F3D-8E1A2B3C4D00@EXAMPLE.ORG>"},
		{"<000001d9a1b2$c3d4e5f0$4b7ec1d0$@example.org>", "<00b001da0000$c3d4e5f0$00000100$@example.org>"},
		{"<176658000012.4711.8@mail.example.org>", "<176658009911.12.1234567@mail.example.org>"},
		{"<4fGh8Kq1ZzP0aB@[192.168.1.5]>", "<9kGh8Kq1Zz20aC@[192.168.1.117]>"},
	}
	seen := map[uint16]string{}
	for _, p := range programs {
		a := muaFingerprint([]byte(p[0]))
		b := muaFingerprint([]byte(p[1]))
		if a == 0 || a != b || seen[a] != "" {
			t.Errorf("%s: %d, %s: %d, %s", p[0], a, p[1], b, seen[a])
		}
		seen[a] = p[0]
	}
	for _, none := range []string{"", "<>", "x"} {
		if muaFingerprint([]byte(none)) != 0 {
			t.Errorf("%q has a nonzero fingerprint", none)
		}
	}
}

func TestOutgoingReportsMUAFingerprint(t *testing.T) {
	const id = "0f3c9c2e-6b1e-4a2c-9f3d-8e1a2b3c4d5e@example.org"
	const timestamp = "2026-03-02T10:00:00+00:00 mx1 "
	want := muaFingerprint([]byte(id))
	for name, lines := range map[string][]string{
		"Postfix, login": {
			timestamp + "postfix/submission/smtpd[7]: 4A00000001: client=phone.example.net[198.51.100.1], sasl_method=PLAIN, sasl_username=anna@example.org",
			timestamp + "postfix/cleanup[7]: 4A00000001: message-id=<" + id + ">", timestamp + fmt.Sprintf(postfixQueued, "4A00000001"), timestamp + fmt.Sprintf(postfixSent, "4A00000001"),
		},
		"Postfix, program": {
			timestamp + "postfix/pickup[7]: 4A00000001: uid=33 from=<www-data>",
			timestamp + "postfix/cleanup[7]: 4A00000001: message-id=<" + id + ">", timestamp + fmt.Sprintf(postfixQueued, "4A00000001"), timestamp + fmt.Sprintf(postfixSent, "4A00000001"),
		},
		"Exim, login": {
			"2026-03-02 10:00:00 1tPabc-00001D-0x <= anna@example.org H=(x) [198.51.100.1] P=esmtpsa A=plain:anna S=900 id=" + id + " T=\"Offer id=a@b\"",
			"2026-03-02 10:00:00 1tPabc-00001D-0x => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9]",
		},
		"Exim, program": {
			"2026-03-02 10:00:00 1tPabc-00001D-0x <= shop@host.example U=shop P=local S=900 id=" + id,
			"2026-03-02 10:00:00 1tPabc-00001D-0x => bob@friends.example R=dnslookup T=remote_smtp H=mx.friends.example [203.0.113.9]",
		},
	} {
		p := New(Options{Seed: 1, Outgoing: true})
		var o Outgoing
		collectOutgoing(p, lines...)
		if !p.Outgoing(&o) || o.MUAHash != want {
			t.Errorf("%s: %+v, want MUA fingerprint %d", name, o, want)
		}
	}
}
