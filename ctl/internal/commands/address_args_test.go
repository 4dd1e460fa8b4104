package commands

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/hint"
)

// TestOnlyReadOnlyCommandsAcceptHostNames checks that queries expand a host name to its addresses, and that commands
// that make changes reject it. The fake resolver knows only mail.example.org.
func TestOnlyReadOnlyCommandsAcceptHostNames(t *testing.T) {
	var output bytes.Buffer
	c := &ctl{
		terminal:    &terminal{err: &output},
		agentClient: &agentClient{client: control.NewClient(serveAgent(t, newFakeAgent()), time.Minute)},
		resolve: func(_ context.Context, name string) ([]string, error) {
			if name == "mail.example.org" {
				return []string{"192.0.2.7", "2001:db8::7"}, nil
			}
			return nil, errors.New("no such host")
		},
	}
	c.agentClient.term = c.terminal

	// A query replaces host names and leaves everything else to the agent.
	args := []string{
		"198.18.0.1", "mail.example.org", "[198.18.0.2]",
		"::ffff:198.18.0.3", "198.18.0.0/24", "2001:db8::", "nonsense", "192.0.2.300",
	}
	want := []string{
		"198.18.0.1", "192.0.2.7", "2001:db8::7", "198.18.0.2",
		"::ffff:198.18.0.3", "198.18.0.0/24", "2001:db8::", "nonsense", "192.0.2.300",
	}
	got, err := c.resolveNames(t.Context(), args)
	if err != nil {
		t.Fatalf("resolveNames(%q): %v", args, err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("resolveNames(%q) mismatch (-want +got):\n%s", args, diff)
	}
	if want := "mail.example.org resolves to 192.0.2.7, 2001:db8::7\n"; output.String() != want {
		t.Errorf("resolveNames printed %q, want %q", &output, want)
	}

	// A query fails for a name that does not resolve.
	for _, unknown := range []string{"mail.example.net", "x.y"} {
		got, err := c.resolveNames(t.Context(), []string{unknown})
		if err == nil || hint.Of(err) == "" {
			t.Errorf("resolveNames(%q) = %q, %v; want an error with a hint", unknown, got, err)
		}
	}

	// A change accepts only addresses.
	args = []string{"[198.18.0.2]", "2001:db8::/64"}
	got, err = c.requireAddrs(t.Context(), "unblock", args)
	if err != nil {
		t.Fatalf("requireAddrs(%q): %v", args, err)
	}
	if want := []string{"198.18.0.2", "2001:db8::/64"}; !slices.Equal(got, want) {
		t.Errorf("requireAddrs(%q) = %q, want %q", args, got, want)
	}

	// For a name, its hint suggests the command with the addresses, or else a diagnosis.
	_, err = c.requireAddrs(t.Context(), "unblock", []string{"mail.example.org"})
	if want := "mxshieldctl unblock 192.0.2.7 2001:db8::7`"; !strings.HasSuffix(hint.Of(err), want) {
		t.Errorf("a resolvable name gives the error %v with the hint %q, want the suffix %q", err, hint.Of(err), want)
	}

	_, err = c.requireAddrs(t.Context(), "unblock", []string{"x.y"})
	if want := "run `mxshieldctl why x.y`"; !strings.HasPrefix(hint.Of(err), want) {
		t.Errorf("an unknown name gives the error %v with the hint %q, want the prefix %q", err, hint.Of(err), want)
	}
}

func TestUnblockOfNameSuggestsBlockedAddresses(t *testing.T) {
	got := runCommandLine(t, serveAgent(t, newFakeAgent()), "unblock anna@partner.example")

	if got.code != exitUsage {
		t.Errorf("exit code %d, want %d", got.code, exitUsage)
	}
	wantContains(t, "error", got.stderr, "run `mxshieldctl unblock 198.18.0.1`")
}

// The fake agent knows the account john.li, and does not know john.doe. Its diagnosis of john.roe fails.
func TestNoCommandResolvesLoginName(t *testing.T) {
	socket := serveAgent(t, newFakeAgent())
	for _, command := range []string{"why", "-o json why", "lookup", "block", "unblock", "allow add", "allow remove"} {
		for _, login := range []string{"john.li", "john.doe", "john.roe"} {
			var output bytes.Buffer
			c := newCtl(&output, &output)
			c.resolve = func(_ context.Context, name string) ([]string, error) {
				t.Errorf("`%s %s` has resolved %s", command, login, name)
				return nil, errors.New("no such host")
			}

			args := slices.Concat([]string{"mxshieldctl", "--socket", socket}, strings.Fields(command), []string{login})
			err := c.newApp().RunContext(t.Context(), args)

			wantContains(t, command, fmt.Sprint(&output, err), login)
		}
	}
}

func TestCommandsUseAddressesThatTheAgentHasResolved(t *testing.T) {
	socket := serveAgent(t, newFakeAgent())
	for command, want := range map[string]string{
		"lookup":  "relay.office.lan resolves to 198.18.0.9",
		"unblock": "run `mxshieldctl unblock 198.18.0.9`",
	} {
		got := runCommandLine(t, socket, command+" relay.office.lan")
		wantContains(t, command, got.stderr, want)
	}
}

// An agentWithoutDiagnosis fails the test if it is asked for a diagnosis.
type agentWithoutDiagnosis struct {
	*fakeAgent
	t *testing.T
}

func (a agentWithoutDiagnosis) Ask(_ context.Context, text string) (control.Answer, error) {
	a.t.Errorf("the agent was asked to diagnose %s", text)
	return control.Answer{}, nil
}

// A diagnosis searches the mail logs of all nodes, and only two can run at a time.
func TestHostNameIsResolvedWithoutDiagnosis(t *testing.T) {
	socket := serveAgent(t, agentWithoutDiagnosis{newFakeAgent(), t})
	var output bytes.Buffer
	c := newCtl(&output, &output)
	c.resolve = func(context.Context, string) ([]string, error) { return []string{"192.0.2.7"}, nil }

	err := c.newApp().RunContext(t.Context(), []string{"mxshieldctl", "--socket", socket, "lookup", "mail.example.org"})

	wantContains(t, "lookup", fmt.Sprint(&output, err), "mail.example.org resolves to 192.0.2.7")
}
