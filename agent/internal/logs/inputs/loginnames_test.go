package inputs

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/logs/stream"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
)

// TestCheckWarnsOfLoginFailuresWithoutUserName checks that a configuration hint is printed if most login failures lack
// a user name.
func TestCheckWarnsOfLoginFailuresWithoutUserName(t *testing.T) {
	const (
		postfix = "Mar  2 10:00:%02d mx1 postfix/smtpd[1]: warning: x[192.0.2.%d]: SASL LOGIN authentication failed: x"
		exim    = "2026-03-02 10:00:%02d login authenticator failed for (h) [192.0.2.%d]: 535 Incorrect authentication data"
		auth    = "\nMar  2 10:00:01 mx1 dovecot: auth: sql(anna,192.0.2.%[2]d): Password mismatch"
	)
	for name, c := range map[string]struct {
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
		var text, out strings.Builder
		for i := range c.lines {
			fmt.Fprintf(&text, c.line+"\n", i, i+1)
		}
		if err := os.WriteFile(path, []byte(text.String()), 0o600); err != nil {
			t.Fatal(err)
		}
		CheckLoginNames(t.Context(), []stream.Input{tail.NewFile(path, tail.FileOptions{})}, func(_, format string, a ...any) {
			fmt.Fprintf(&out, format, a...)
		})
		if got := out.String(); (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%s: %q", name, got)
		}
	}
}
