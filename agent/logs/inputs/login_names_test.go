package inputs

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/logs/logtest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/logs/tail"
	"github.com/mxshield/mxshield/agent/parse/maillog"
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

func TestOneLoginNameProvesSettingOfItsAuthenticator(t *testing.T) {
	// A step logs a line several times, some days after the start. The line has a verb for the last byte of the client.
	type step struct {
		day, times int
		line       string
	}
	const (
		failure = " authenticator failed for (h) [192.0.2.%d]: 535 Incorrect authentication data"
		named   = failure + " (set_id=anna)"
		message = "1aBcDe-000001-2b <= a@example.org H=(h) [192.0.2.%d] P=esmtpsa A="
		postfix = "mx postfix/smtpd[1]: warning: x[192.0.2.%d]: SASL LOGIN authentication failed: x, sasl_username="
	)
	hangUps := step{0, 12, "login" + failure}

	for name, tt := range map[string]struct {
		steps []step
		want  string // start of the warning
	}{
		"no name":             {[]step{hangUps}, "failed"},
		"a name before":       {[]step{{0, 1, "login" + named}, hangUps}, ""},
		"a name afterwards":   {[]step{hangUps, {0, 1, "login" + named}}, ""},
		"a name in a message": {[]step{{0, 1, message + "login:anna S=5"}, hangUps}, ""},
		"a name last week":    {[]step{{-7, 1, "login" + named}, hangUps}, ""},
		"a name long ago":     {[]step{{-40, 1, "login" + named}, hangUps}, "failed"},
		"Postfix":             {[]step{{0, 1, postfix + "anna"}, {0, 12, postfix + "(unavailable)"}}, ""},

		"a second authenticator":     {[]step{hangUps, {0, 50, "plain" + named}}, "failed"},
		"two without names":          {[]step{{0, 6, "login" + failure}, {0, 6, "plain" + failure}}, "failed"},
		"a removed authenticator":    {[]step{hangUps, {2, 1, "plain" + named}}, ""},
		"messages without names":     {[]step{{0, 12, message + "plain S=5"}, {0, 1, "plain" + named}}, "successful"},
		"a second one, with message": {[]step{{0, 12, message + "login S=5"}, {0, 50, message + "plain:a S=5"}}, "succ"},
	} {
		var stats LoginNameStats
		parser := maillog.New(maillog.Options{})
		client := 0
		for _, s := range tt.steps {
			at := time.Date(2026, 3, 2+s.day, 10, 0, 0, 0, time.UTC)
			for range s.times {
				client++
				line := at.Format(time.DateTime) + " " + fmt.Sprintf(s.line, client)
				var e maillog.Event
				if !parser.Parse([]byte(line), at, &e) {
					t.Fatalf("%q is no event", line)
				}
				stats.Observe(&e)
			}
		}

		got := strings.Join(stats.Warnings(), "\n")
		if !strings.HasPrefix(got, tt.want) || tt.want == "" && got != "" {
			t.Errorf("%s: the warning is %q, want %q", name, got, tt.want)
		}
	}
}
