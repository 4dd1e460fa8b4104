package commands

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/hint"
)

// TestOnlyReadOnlyCommandsAcceptHostNames checks that queries expand a host name to its addresses, and that commands
// that make changes reject it.
func TestOnlyReadOnlyCommandsAcceptHostNames(t *testing.T) {
	var output bytes.Buffer
	c := &ctl{
		terminal: &terminal{err: &output},
		resolve: func(_ context.Context, name string) ([]string, error) {
			if name == "mail.example.org" {
				return []string{"192.0.2.7", "2001:db8::7"}, nil
			}
			return nil, errors.New("no such host")
		},
	}
	got, err := c.resolveNames(t.Context(), []string{"198.18.0.1", "mail.example.org", "[198.18.0.2]", "::ffff:198.18.0.3", "198.18.0.0/24", "2001:db8::", "nonsense", "192.0.2.300"})
	want := []string{"198.18.0.1", "192.0.2.7", "2001:db8::7", "198.18.0.2", "::ffff:198.18.0.3", "198.18.0.0/24", "2001:db8::", "nonsense", "192.0.2.300"}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("%q, %v; want %q", got, err, want)
	}
	if output.String() != "mail.example.org resolves to 192.0.2.7, 2001:db8::7\n" {
		t.Errorf("standard error is %q", output.String())
	}
	for _, bad := range []string{"mail.example.net", "x.y"} {
		if got, err := c.resolveNames(t.Context(), []string{bad}); err == nil || hint.Of(err) == "" {
			t.Errorf("%s: %q, %v", bad, got, err)
		}
	}
	if got, err := c.requireAddrs(t.Context(), "unblock", []string{"[198.18.0.2]", "2001:db8::/64"}); err != nil || !slices.Equal(got, []string{"198.18.0.2", "2001:db8::/64"}) {
		t.Errorf("%q, %v", got, err)
	}
	_, err = c.requireAddrs(t.Context(), "unblock", []string{"mail.example.org"})
	if err == nil || !strings.HasSuffix(hint.Of(err), "mxshieldctl unblock 192.0.2.7 2001:db8::7`") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
	if _, err = c.requireAddrs(t.Context(), "unblock", []string{"x.y"}); err == nil || !strings.HasPrefix(hint.Of(err), "run `mxshieldctl why x.y`") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
}

func TestClosestCommandCorrectsTypos(t *testing.T) {
	app := newCtl(io.Discard, io.Discard).newApp()
	for word, want := range map[string]string{
		"unblok": "unblock", "blcok": "block", "lst": "list", "satus": "status", "peer": "peers", "looku": "lookup", "frobnicate": "", "x": "", "of": "off",
		strings.Repeat("block", 1000): "",
	} {
		if got := closestCommand(word, app.Commands); got != want {
			t.Errorf("%.40s: %q, want %q", word, got, want)
		}
	}
	for _, to := range commandSynonyms {
		c := app.Command(strings.Fields(to)[0])
		if c == nil || len(strings.Fields(to)) == 2 && c.Subcommands == nil && c.ArgsUsage == "" {
			t.Errorf("synonym target %s is not a command", to)
		}
	}
	for from := range commandSynonyms {
		if app.Command(from) != nil {
			t.Errorf("synonym %s is itself a command", from)
		}
	}
}
