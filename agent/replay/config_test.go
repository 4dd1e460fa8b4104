package replay

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// After anna has logged in, 200 clients each fail to log in as anna once. All of them are blocked.
func TestReplayBlocksDistributedBruteForce(t *testing.T) {
	h := newTestHost(t)
	h.logf("submission/smtpd[7]: 4ZkR1z: client=unknown[203.0.113.7], " +
		"sasl_method=PLAIN, sasl_username=anna@example.org")
	for i := range 200 {
		h.logf("submission/smtpd[7]: warning: unknown[198.18.%d.1]: SASL LOGIN authentication failed: "+
			"(reason unavailable), sasl_username=anna@example.org", i)
	}

	out, _ := h.replay()
	results := resultsBySource(out)
	if len(results) != 200 {
		t.Errorf("got results for %d sources, want 200", len(results))
	}
	if got := results["198.18.0.1/32"]; got != "blocked" {
		t.Errorf("the result for the first source is %q, want blocked", got)
	}
	if got := out[0]["rules"]; got != "guessed-account" {
		t.Errorf("the first block has the rules %v, want guessed-account", got)
	}
}

// These constants say whether the user has named the config file with --config.
const namedPath, defaultPath = true, false

// loadConfigAsNobody calls loadConfig in a thread that has the file permissions of the user nobody.
func loadConfigAsNobody(t *testing.T, path string, named bool) (cfg *config.Config, notes string, err error) {
	const nobodyUID = 65534
	var stderr bytes.Buffer
	var wg sync.WaitGroup
	wg.Go(func() {
		runtime.LockOSThread() // never unlocked, so the thread with the changed UID exits with the goroutine
		if _, err := unix.SetfsuidRetUid(nobodyUID); err != nil {
			t.Errorf("changing the UID: %v", err)
		}
		cfg, err = loadConfig(path, named, &stderr)
	})
	wg.Wait()
	return cfg, stderr.String(), err
}

// TestUnreadableConfigFallsBackToDefaults checks that a user who cannot read the host's config gets the defaults and a
// note, but that an explicitly named config must be readable.
func TestUnreadableConfigFallsBackToDefaults(t *testing.T) {
	testenv.Require(t, testenv.Root)
	path := writeTempFile(t, "mxshield.yaml", "attach: tcx\n") // readable only by root

	t.Run("default path", func(t *testing.T) {
		cfg, notes, err := loadConfigAsNobody(t, path, defaultPath)
		if err != nil {
			t.Fatalf("loadConfig: %v", err)
		}
		if !reflect.DeepEqual(cfg, config.Default()) {
			t.Errorf("loadConfig() = %+v, want the defaults", cfg)
		}
		if strings.Count(notes, "\n") != 1 || !strings.Contains(notes, path) {
			t.Errorf("loadConfig printed %q, want one note about %s", notes, path)
		}
	})

	t.Run("named path", func(t *testing.T) {
		cfg, notes, err := loadConfigAsNobody(t, path, namedPath)
		if !errors.Is(err, os.ErrPermission) || !strings.Contains(hint.Of(err), "sudo") {
			t.Errorf("loadConfig returned %v with the hint %q, want a permission error and sudo", err, hint.Of(err))
		}
		if cfg != nil || notes != "" {
			t.Errorf("loadConfig returned %+v and printed %q, want no config and no note", cfg, notes)
		}
	})

	t.Run("as root", func(t *testing.T) {
		cfg, err := loadConfig(path, defaultPath, nil)
		if err != nil {
			t.Fatalf("loadConfig: %v", err)
		}
		if cfg.Attach != "tcx" {
			t.Errorf("attach = %q, want tcx from the file", cfg.Attach)
		}
	})
}

// TestTrustListsFlagIgnoresOpenResolverError checks that --trust-lists counts DNSBL rejections, except those caused by
// a DNSBL error.
func TestTrustListsFlagIgnoresOpenResolverError(t *testing.T) {
	var log strings.Builder
	reject := func(second int, client, remark string) {
		header := fmt.Sprintf("2026-03-02T10:00:%02dZ mx postfix/smtpd[7]:", second)
		fmt.Fprintf(&log, "%s NOQUEUE: reject: RCPT from unknown[%s]: 554 5.7.1 Service unavailable; "+
			"Client host [%[2]s] blocked using bl.example.net%[3]s; "+
			"from=<s@example.com> to=<r@example.org> proto=ESMTP helo=<h>\n", header, client, remark)
		fmt.Fprintf(&log, "%s disconnect from unknown[%s]\n", header, client)
	}
	for i := range 20 {
		reject(i, "198.18.0.1", "")
		reject(i, "198.18.0.2", "; Error: open resolver; https://check.spamhaus.org/returnc/pub/192.0.2.53")
	}
	path := writeTempFile(t, "mail.log", log.String())

	result := runReplay(t, "--trust-lists", path)
	result.wantExit(t, 0)
	wantText(t, result.stdout, "198.18.0.1  dnsbl")
	wantNoText(t, result.stdout, "198.18.0.2")

	// Without the flag, no client is blocked.
	wantNoText(t, runReplay(t, path).stdout, "198.18.0")
}

// TestSpamtrapCoveringOwnDomainIsIgnored checks that configuring one of the site's own domains as a spamtrap causes no
// blocks.
func TestSpamtrapCoveringOwnDomainIsIgnored(t *testing.T) {
	h := newTestHost(t)
	h.appendConfig(`own_domains: [example.org]
traps: ["@example.org", honeypot@example.org]
logs: none
interfaces: [lo]`)
	h.dictionaryAttack("198.18.0.1", 2)
	h.logf("smtpd[7]: %s", unknownRecipientLine("198.18.0.2", "honeypot"))

	out, stderr := h.replay()
	results := resultsBySource(out)
	if len(results) != 1 || !strings.HasPrefix(results["198.18.0.2/32"], "blocked") {
		t.Errorf("got the results %v, want only a block of 198.18.0.2", results)
	}
	wantText(t, stderr, "traps: ignoring example.org: a local domain cannot be a spamtrap")
}
