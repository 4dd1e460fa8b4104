package inputs

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
)

// TestCheckWarnsOfLoginFailuresWithoutUserName checks that a configuration hint is printed if most login failures lack
// a user name.
func TestCheckWarnsOfLoginFailuresWithoutUserName(t *testing.T) {
	// Each format takes the second of the line and the last byte of the client's address.
	const (
		postfix = "Mar  2 10:00:%02d mx1 postfix/smtpd[1]: warning: x[192.0.2.%d]: SASL LOGIN authentication failed: x"
		exim    = "2026-03-02 10:00:%02d login authenticator failed for (h) [192.0.2.%d]: " +
			"535 Incorrect authentication data"
		auth = "\nMar  2 10:00:01 mx1 dovecot: auth: sql(anna,192.0.2.%[2]d): Password mismatch"
		many = 2 * minNamelessLogins
		few  = minNamelessLogins / 2
	)
	for name, tt := range map[string]struct {
		format   string
		failures int
		want     string // a part of the hint; empty if there must be none
	}{
		"postfix":             {postfix, many, "auth_verbose = yes"},
		"exim":                {exim, many, "server_set_id = $auth1"},
		"few":                 {postfix, few, ""},
		"postfix, with names": {postfix + ", sasl_username=anna", many, ""},
		"exim, with names":    {exim + " (set_id=anna)", many, ""},
		"dovecot logs names":  {postfix + auth, many, ""},
	} {
		path := filepath.Join(t.TempDir(), "mail.log")
		for i := range tt.failures {
			logtest.AppendTo(t, path, fmt.Sprintf(tt.format+"\n", i, i+1))
		}
		opened := []stream.Input{tail.NewFile(path, tail.FileOptions{})}

		var out strings.Builder
		CheckLoginNames(t.Context(), opened, func(_, format string, args ...any) { fmt.Fprintf(&out, format, args...) })

		logtest.WantContains(t, "output for "+name, out.String(), tt.want)
		if tt.want == "" && out.Len() > 0 {
			t.Errorf("output for %s = %q, want none", name, &out)
		}
	}
}
