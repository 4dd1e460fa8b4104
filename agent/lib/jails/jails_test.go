package jails

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

func TestFindMailParsesFail2banStatus(t *testing.T) {
	const status = "Status\n|- Number of jail:\t10\n`- Jail list:\tdovecot, openwebmail, postfix-sasl, postfixadmin, " +
		"recidive, snappymail-log, squirrelmail, sshd, sshd-recidive, zimbra-webmail\n"
	want := []string{"dovecot", "postfix-sasl"}
	query := func(...string) (string, error) { return status, nil } // it names no ports

	got, err := client(query).findMail(nil)
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(got, want) {
		t.Errorf("findMail = %q, want %q", got, want)
	}
}

func TestPortsOfJailOutweighItsName(t *testing.T) {
	for _, tt := range []struct {
		jail, ports string
		want        bool
	}{
		{"mail-ui", "http, https", false},
		{"wordpress-spam", "80,443", false},
		{"relay", "smtp,465,submission,imap,imaps,pop3,pop3s", true},
		{"relay", "2525", true},
		{"dovecot", "80,443,25,993", true},
		{"roundcube", "80,443,25,993", false},
		{"postfix", "0:65535", true},
		{"recidive", "0:65535", false},
	} {
		// These are the answers of fail2ban 1.0.2. The first action has no port.
		answers := map[string]string{
			"status":           "Status\n|- Number of jail:\t1\n`- Jail list:\tJAIL\n",
			"get JAIL actions": "The jail JAIL has the following actions:\nsendmail-whois, iptables-multiport\n",

			"get JAIL action iptables-multiport port": tt.ports + "\n",
		}
		query := func(args ...string) (string, error) {
			key := strings.Replace(strings.Join(args, " "), tt.jail, "JAIL", 1)
			return strings.ReplaceAll(answers[key], "JAIL", tt.jail), nil
		}

		names, err := client(query).findMail([]uint16{2525})
		if err != nil {
			t.Fatal(err)
		}
		if got := len(names) > 0; got != tt.want {
			t.Errorf("%s with the ports %s is a mail jail: %t, want %t", tt.jail, tt.ports, got, tt.want)
		}
	}
}

func TestFindMailReportsFailedQueries(t *testing.T) {
	errExit := errors.New("exit status 255")
	for _, tt := range []struct {
		query        string // the last argument of the query that fails
		err, wantErr error
		want         []string
	}{
		{query: "status", err: errExit, wantErr: errExit},
		{query: "actions", err: errExit, wantErr: errExit, want: []string{"postfix"}},
		{query: "port", err: context.DeadlineExceeded, wantErr: context.DeadlineExceeded, want: []string{"postfix"}},
		{query: "port", err: errExit, want: []string{"postfix"}}, // the action has no ports
	} {
		answers := map[string]string{
			"status":  "`- Jail list:\tpostfix\n",
			"actions": "The jail postfix has the following actions:\ndummy\n",
		}
		query := func(args ...string) (string, error) {
			last := args[len(args)-1]
			if last == tt.query {
				return "", tt.err
			}
			return answers[last], nil
		}

		got, err := client(query).findMail(nil)
		if !errors.Is(err, tt.wantErr) {
			t.Errorf("if %s fails with %v, the error is %v, want %v", tt.query, tt.err, err, tt.wantErr)
		}
		if !slices.Equal(got, tt.want) {
			t.Errorf("if %s fails with %v, the jails are %q, want %q", tt.query, tt.err, got, tt.want)
		}
	}
}

// A fail2ban that is busy with an attack takes seconds to answer.
func TestFindMailWaitsForSlowFail2ban(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: takes 6 s")
	}

	const script = "#!/bin/sh\n[ $1 != status ] || { sleep 6; echo 'Jail list: postfix'; }\n"
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "fail2ban-client"), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":/usr/bin:/bin")

	got, err := FindMail(t.Context(), nil)

	if want := []string{"postfix"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("FindMail = %q, %v; want %q", got, err, want)
	}
}

func TestHasMailName(t *testing.T) {
	for jail, want := range map[string]bool{
		"postfix-sasl":    true,
		"pregreet":        true,
		"Postscreen":      true,
		"submission":      true,
		"sshd":            false,
		"nginx-http-auth": false,
	} {
		if got := HasMailName(jail); got != want {
			t.Errorf("HasMailName(%q) = %v, want %v", jail, got, want)
		}
	}
}
