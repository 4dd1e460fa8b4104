package mtaconf

import (
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestHeloName(t *testing.T) {
	const (
		config    = "NAME = exim.example\nprimary_hostname = NAME\n"
		transport = "begin transports\nremote_smtp:\n  helo_data = ${lookup dnsdb{ptr=$sending_ip_address}}\n"
		postconf  = "echo postfix.example."
	)
	onlyExim := Servers{maillog.Exim}

	for _, tt := range []struct {
		name, config, postconf string
		running                Servers
		want                   string
		wantError              bool
	}{
		{"Exim", config, "", nil, "exim.example", false},
		{"Exim without the option", "smtp_accept_max = 20", "", nil, "", false},
		{"Exim with helo_data", config + transport, "", nil, "exim.example", true},
		{"Exim with unused helo_data", config + ".ifdef HELO\n" + transport + ".endif", "", nil, "exim.example", false},
		{"both are installed", config, postconf, nil, "postfix.example", false},
		{"Postfix is stopped", config, postconf, onlyExim, "exim.example", false},
		{"postconf fails", config, "exit 1", nil, "", true},
		{"another server runs", config, postconf, Servers{maillog.Sendmail}, "", true},
	} {
		opts := hostWithFiles(t, map[string]string{"/etc/exim.conf": tt.config})
		opts.Running = tt.running
		if tt.postconf != "" {
			opts.Postconf = fakeCommand(t, tt.postconf)
		}

		got, err := HeloName(t.Context(), opts)
		if got != tt.want || (err != nil) != tt.wantError {
			t.Errorf("%s: HeloName = %q, %v; want %q, and an error: %t", tt.name, got, err, tt.want, tt.wantError)
		}
	}
}
