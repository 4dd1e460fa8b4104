package replay

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/scripts/testenv"
)

func TestReplayBlocksDistributedBruteForce(t *testing.T) {
	h := newTestHost(t)
	h.logf("submission/smtpd[7]: 4ZkR1z: client=unknown[203.0.113.7], sasl_method=PLAIN, sasl_username=anna@example.org")
	for i := range 200 {
		h.logf("submission/smtpd[7]: warning: unknown[198.18.%d.1]: SASL LOGIN authentication failed: (reason unavailable), sasl_username=anna@example.org", i)
	}
	out, _ := h.replay()
	if got := resultsBySource(out); len(got) != 200 || got["198.18.0.1/32"] != "blocked" || out[0]["rules"] != "guessed-account" {
		t.Errorf("got %d sources, want 200 blocked; first block: %v", len(got), out[0])
	}
}

// TestUnreadableConfigFallsBackToDefaults checks that a user who cannot read the host's config gets the defaults and a
// note, but that an explicitly named config must be readable.
func TestUnreadableConfigFallsBackToDefaults(t *testing.T) {
	testenv.Require(t, testenv.Root)
	path := filepath.Join(t.TempDir(), "mxshield.yaml")
	if err := os.WriteFile(path, []byte("attach: tcx\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	type result struct {
		cfg    *config.Config
		err    error
		output string
	}
	read := func(named bool) (r result) {
		done := make(chan result)
		go func() {
			runtime.LockOSThread() // never unlocked, so the thread with the changed UID exits with the goroutine
			if _, err := unix.SetfsuidRetUid(65534); err != nil {
				t.Error(err)
			}
			var output bytes.Buffer
			cfg, err := loadConfig(path, named, &output)
			done <- result{cfg, err, output.String()}
		}()
		return <-done
	}
	if r := read(false); r.err != nil || !reflect.DeepEqual(r.cfg, config.Default()) || strings.Count(r.output, "\n") != 1 || !strings.Contains(r.output, path) {
		t.Errorf("default config path: got %+v", r)
	}
	if r := read(true); !errors.Is(r.err, os.ErrPermission) || r.cfg != nil || r.output != "" || !strings.Contains(hint.Of(r.err), "sudo") {
		t.Errorf("explicit config path: got %+v", r)
	}
	if cfg, err := loadConfig(path, false, nil); err != nil || cfg.Attach != "tcx" {
		t.Errorf("loading the config as root: %v", err)
	}
}

// TestTrustListsFlagIgnoresOpenResolverError checks that --trust-lists counts DNSBL rejections, except those caused by
// a DNSBL error.
func TestTrustListsFlagIgnoresOpenResolverError(t *testing.T) {
	var b strings.Builder
	for i := range 20 {
		for _, x := range []struct{ a, more string }{{"198.18.0.1", ""}, {"198.18.0.2", "; Error: open resolver; https://check.spamhaus.org/returnc/pub/192.0.2.53"}} {
			fmt.Fprintf(&b, "2026-03-02T10:00:%02dZ mx postfix/smtpd[7]: %s\n", i, fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%[1]s]: 554 5.7.1 Service unavailable; Client host [%[1]s] blocked using bl.example.net%[2]s; from=<s@example.com> to=<r@example.org> proto=ESMTP helo=<h>", x.a, x.more))
			fmt.Fprintf(&b, "2026-03-02T10:00:%02dZ mx postfix/smtpd[7]: disconnect from unknown[%s]\n", i, x.a)
		}
	}
	path := filepath.Join(t.TempDir(), "mail.log")
	if err := os.WriteFile(path, []byte(b.String()), 0o644); err != nil {
		t.Fatal(err)
	}
	if out, _, code := runReplay(t, "--trust-lists", path); code != 0 || !strings.Contains(out, "198.18.0.1  dnsbl") || strings.Contains(out, "198.18.0.2") {
		t.Errorf("exit %d\n%s", code, out)
	}
	if out, _, _ := runReplay(t, path); strings.Contains(out, "198.18.0") {
		t.Errorf("blocks without --trust-lists:\n%s", out)
	}
}

// TestSpamtrapCoveringOwnDomainIsIgnored checks that configuring one of the site's own domains as a spamtrap causes no
// blocks.
func TestSpamtrapCoveringOwnDomainIsIgnored(t *testing.T) {
	h := newTestHost(t)
	h.appendConfig("own_domains: [example.org]\ntraps: [\"@example.org\", honeypot@example.org]\nlogs: none\ninterfaces: [lo]")
	h.dictionaryAttack("198.18.0.1", 2)
	h.logf("smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.2]: 550 5.1.1 <honeypot@example.org>: Recipient address rejected: User unknown; from=<s@example.net> to=<honeypot@example.org> proto=ESMTP helo=<h>")
	out, stderr := h.replay()
	if v := resultsBySource(out); len(v) != 1 || !strings.HasPrefix(v["198.18.0.2/32"], "blocked") || !strings.Contains(stderr, "traps: ignoring example.org: a local domain cannot be a spamtrap") {
		t.Errorf("%v\n%s", v, stderr)
	}
}
