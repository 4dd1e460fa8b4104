package mtaconf

import (
	"os"
	"path/filepath"
	"reflect"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestSendmailErrorsComeFromTheConfiguredTable(t *testing.T) {
	const table = "# @old.example error:nouser 550 Old\n\ninfo@example.org\tanna\n@example.org\terror:5.7.0:550 Address invalid\n"
	var none, read maillog.SendmailErrors
	read.Add("@example.org", "error:5.7.0:550 Address invalid")

	for name, tt := range map[string]struct {
		config  string
		running Servers
		want    maillog.SendmailErrors
	}{
		"Debian":         {"Kvirtuser hash /etc/mail/users\n", nil, read},
		"Red Hat":        {"Kvirtuser hash -o /etc/mail/users.db\n", Servers{maillog.Sendmail}, read},
		"no table":       {"#Kvirtuser hash /etc/mail/users\nKaccess hash -T<TMPF> /etc/mail/users\n", nil, none},
		"missing file":   {"Kvirtuser hash /etc/mail/other\n", nil, none},
		"another server": {"Kvirtuser hash /etc/mail/users\n", Servers{maillog.Postfix}, none},
	} {
		root := t.TempDir()
		dir := filepath.Join(root, "etc/mail")
		if err := os.MkdirAll(dir, 0o755); err != nil {
			t.Fatal(err)
		}
		for file, text := range map[string]string{"sendmail.cf": tt.config, "users": table} {
			if err := os.WriteFile(filepath.Join(dir, file), []byte(text), 0o644); err != nil {
				t.Fatal(err)
			}
		}

		opts := DiscoverOptions{Root: root, Running: tt.running, Postconf: filepath.Join(root, "postconf")}
		if got := ServerSettings(t.Context(), opts).SendmailErrors; !reflect.DeepEqual(got, tt.want) {
			t.Errorf("%s: got %+v, want %+v", name, got, tt.want)
		}
	}
}
