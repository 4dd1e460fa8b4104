package mtaconf

import (
	"slices"
	"testing"
)

func TestSMTPPortsOmitsOtherServices(t *testing.T) {
	snapshot := &Snapshot{
		Params: map[string]string{},
		Services: []string{
			"smtp inet n - y - 1 postscreen", // port 25
			"smtpd pass - - y - - smtpd",
			"submissions inet n - y - - smtpd -o smtpd_tls_wrappermode=yes", // port 465
			"[2001:db8::25]:2525 inet n - y - - smtpd",
			"192.0.2.25:26 inet n - y - - smtpd",

			// These services speak another protocol, have no TCP port, or are incomplete.
			"628 inet n - y - - qmqpd",
			"9998 inet n n n - 0 spawn user=nobody argv=/usr/bin/policyd",
			"2526 unix - - y - - smtpd",
			"2527 inet n",
		},
	}

	got, err := SMTPPorts(t.Context(), DiscoverOptions{Container: snapshot})
	must(t, err)
	if want := []uint16{25, 465, 2525, 26}; !slices.Equal(got, want) {
		t.Errorf("SMTPPorts = %v, want %v", got, want)
	}
}
