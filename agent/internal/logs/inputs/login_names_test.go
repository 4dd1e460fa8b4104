package inputs

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/logs/logtest"
	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// TestCheckWarnsOfLoginFailuresWithoutUserName checks that a configuration hint is printed if most login failures lack
// a user name.
func TestCheckWarnsOfLoginFailuresWithoutUserName(t *testing.T) {
	const (
		postfix = "Mar  2 10:00:%02d mx1 postfix/smtpd[1]: warning: x[192.0.2.%d]: SASL LOGIN authentication failed: x"
		exim    = "2026-03-02 10:00:%02d login authenticator failed for (h) [192.0.2.%d]: " +
			"535 Incorrect authentication data"
		auth = "\nMar  2 10:00:01 mx1 dovecot: auth: sql(anna,192.0.2.%[2]d): Password mismatch"
	)
	for name, tt := range map[string]struct {
		line  string
		lines int
		want  string
	}{
		"postfix":             {postfix, 20, "auth_verbose = yes"},
		"exim":                {exim, 20, "server_set_id = $auth1"},
		"few":                 {postfix, 5, ""},
		"postfix, with names": {postfix + ", sasl_username=anna", 20, ""},
		"exim, with names":    {exim + " (set_id=anna)", 20, ""},
		"dovecot logs names":  {postfix + auth, 20, ""},
	} {
		path := filepath.Join(t.TempDir(), "mail.log")
		for i := range tt.lines {
			logtest.AppendTo(t, path, fmt.Sprintf(tt.line+"\n", i, i+1))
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
