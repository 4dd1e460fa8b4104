package mtaconf

import (
	"slices"
	"testing"
)

func TestSMTPPortsOmitsOtherServices(t *testing.T) {
	snapshot := &Snapshot{
		Params: map[string]string{},
		Services: []string{
			"smtp inet n - y - 1 postscreen",
			"smtpd pass - - y - - smtpd",
			"submissions inet n - y - - smtpd -o smtpd_tls_wrappermode=yes",
			"[2001:db8::25]:2525 inet n - y - - smtpd",
			"192.0.2.25:26 inet n - y - - smtpd",
			"628 inet n - y - - qmqpd",
			"9998 inet n n n - 0 spawn user=nobody argv=/usr/bin/policyd",
			"2526 unix - - y - - smtpd",
			"2527 inet n",
		},
	}

	got, err := SMTPPorts(t.Context(), DiscoverOptions{Container: snapshot})
	if want := []uint16{25, 465, 2525, 26}; err != nil || !slices.Equal(got, want) {
		t.Errorf("SMTPPorts returned %v, %v; want %v", got, err, want)
	}
}
