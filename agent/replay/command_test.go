package replay

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/agent/lib/resolve/resolvetest"
)

// A testHost simulates a mail host whose logs are replayed. It has a directory for its files, including a fake
// postconf, and a DNS server on loopback.
type testHost struct {
	t          *testing.T
	dir        string
	configPath string
	dns        *resolvetest.Server

	at    time.Time // time of the next log line
	lines []string
	seq   int // makes recipients and queue IDs unique
}

func newTestHost(t *testing.T) *testHost {
	server, resolver, _ := resolvetest.Serve(t)
	h := &testHost{t: t, dir: t.TempDir(), dns: server, at: time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)}
	t.Setenv("PATH", h.dir)
	h.configPath = h.writeFile("conf.yaml", fmt.Sprintf("dns: {resolvers: [%q]}\n", resolvetest.Addr(resolver)))
	return h
}

// writeFile writes a file in the host's directory and returns its path.
func (h *testHost) writeFile(name, text string) string {
	h.t.Helper()
	path := filepath.Join(h.dir, name)
	writeFile(h.t, path, text)
	return path
}

// writeLog writes the logged lines to mail.log and returns its path.
func (h *testHost) writeLog() string {
	h.t.Helper()
	return h.writeFile("mail.log", joinLines(h.lines))
}

// appendConfig appends text to the host's config file.
func (h *testHost) appendConfig(text string) {
	h.t.Helper()
	old, err := os.ReadFile(h.configPath)
	if err != nil {
		h.t.Fatal(err)
	}
	writeFile(h.t, h.configPath, string(old)+text+"\n")
}

func (h *testHost) logf(format string, args ...any) {
	h.lines = append(h.lines, h.at.Format(time.RFC3339)+" mx1 postfix/"+fmt.Sprintf(format, args...))
	h.at = h.at.Add(time.Second)
}

// dictionaryAttack logs n attempts by source to send to unknown recipients.
func (h *testHost) dictionaryAttack(source string, n int) {
	for range n {
		h.seq++
		h.logf("smtpd[7]: %s", unknownRecipientLine(source, fmt.Sprint("x", h.seq)))
	}
}

// acceptMessage logs an accepted message from source.
func (h *testHost) acceptMessage(source string) {
	h.seq++
	h.logf("smtpd[7]: 4A%08X: client=unknown[%s]", h.seq, source)
	h.logf("qmgr[8]: 4A%08X: from=<s@example.net>, size=300, nrcpt=1 (queue active)", h.seq)
}

// replay runs the command on the logged lines and returns its decoded JSON output. The last object is the summary.
func (h *testHost) replay(args ...string) (out []map[string]any, stderr string) {
	h.t.Helper()
	result := h.run(append([]string{"-o", "json"}, args...)...)
	result.wantExit(h.t, 0)

	for line := range strings.Lines(result.stdout) {
		object := map[string]any{}
		if err := json.Unmarshal([]byte(line), &object); err != nil {
			h.t.Fatalf("decoding the output line %q: %v", line, err)
		}
		out = append(out, object)
	}
	return out, result.stderr
}

// run runs the command on the logged lines.
func (h *testHost) run(args ...string) commandResult {
	h.t.Helper()
	return runWithConfig(context.Background(), h.configPath, append(args, h.writeLog())...)
}

// resultsBySource returns the result for each source: "blocked" with any missing lookups, or the rule that exempted it.
func resultsBySource(out []map[string]any) map[string]string {
	blocks, summary := out[:len(out)-1], out[len(out)-1]
	results := map[string]string{}
	for _, b := range blocks {
		prefix := b["prefix"].(string)
		results[prefix] = "blocked"
		if missing, ok := b["not_asked"]; ok {
			results[prefix] = fmt.Sprintf("blocked, not checked: %v", missing)
		}
	}

	exemptions, _ := summary["spared"].([]any)
	for _, exemption := range exemptions {
		fields := exemption.(map[string]any)
		results[fields["source"].(string)] = fmt.Sprintf("%s: %s", fields["gate"], fields["by"])
	}
	return results
}

func (h *testHost) wantResults(out []map[string]any, want map[string]string) {
	h.t.Helper()
	if diff := cmp.Diff(want, resultsBySource(out)); diff != "" {
		h.t.Errorf("results by source mismatch (-want +got):\n%s", diff)
	}
}

func (h *testHost) queryCount() int {
	return h.dns.QueryCount("")
}

// ptrQueryCount returns the number of PTR queries for source.
func (h *testHost) ptrQueryCount(source string) int {
	return h.dns.QueryCount(resolvetest.ReverseName(h.t, source))
}

// TestReplayAppliesExemptions checks exemptions from the config, Postfix, the built-in networks and the DNS. Each name
// must be looked up only once, however often its source offends.
func TestReplayAppliesExemptions(t *testing.T) {
	h := newTestHost(t)
	h.appendConfig(`allow: [198.18.8.0/24, "spf:partner.example.net", "domain:sender.example.net"]`)
	h.appendConfig("own_domains: [example.org]")
	// The fake postconf reports Postfix's own networks, and example.com as its domain.
	h.writeFile("postconf", `#!/bin/sh
case "$*" in *mynetworks) echo 127.0.0.0/8 198.18.9.0/24;; *) echo example.com;; esac
`)
	h.writeFile("doveconf", "#!/bin/sh\necho login_trusted_networks = 198.18.10.10\n")

	h.dns.Set("partner.example.net.", "TXT", `"v=spf1 ip4:198.18.7.0/24 -all"`)
	h.dns.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mta1.sender.example.net.")
	h.dns.Set("mta1.sender.example.net.", "A", "198.18.0.1")
	// This PTR record fails forward confirmation.
	h.dns.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "mta1.sender.example.net.")
	h.dns.Set("example.org.", "MX", "20 mx2.example.org.")
	h.dns.Set("mx2.example.org.", "A", "198.18.0.3")
	h.dns.Set("example.com.", "MX", "20 mx2.example.com.")
	h.dns.Set("mx2.example.com.", "A", "198.18.0.4")
	const silent = "198.18.0.6"
	h.dns.DropQueries(resolvetest.ReverseName(t, silent))

	sources := []string{
		"198.18.8.8",   // allowlisted
		"198.18.9.9",   // in mynetworks
		"198.18.10.10", // a proxy that Dovecot trusts
		"198.18.7.7",   // in an allowlisted SPF record
		"198.18.0.1",   // has an allowlisted name
		"198.18.0.2",   // only claims that name
		"198.18.0.3",   // MX of a domain in the config
		"198.18.0.4",   // MX of a domain of Postfix
		"198.18.0.5",   // unknown
		"40.107.0.41",  // in a built-in network of Microsoft
		silent,
		"2001:db8::7", // unknown
	}
	for range 2 {
		for _, s := range sources {
			h.dictionaryAttack(s, 30)
		}
		h.at = h.at.Add(100 * time.Hour) // let the first block expire
	}

	want := map[string]string{
		"198.18.8.8/32":   "never: allowlist entry in config line 2",
		"198.18.9.9/32":   "never: Postfix mynetworks",
		"198.18.10.10/32": "never: proxy in Dovecot login_trusted_networks",
		"198.18.7.7/32":   "names: spf:partner.example.net",
		"198.18.0.1/32":   "names: domain:sender.example.net",
		"198.18.0.2/32":   "blocked",
		"198.18.0.3/32":   "others: it is an MX host of a local domain (198.18.0.3)",
		"198.18.0.4/32":   "others: it is an MX host of a local domain (198.18.0.4)",
		"198.18.0.5/32":   "blocked",
		"198.18.0.6/32":   "blocked, not checked: [reverse name]",
		"40.107.0.41/32":  "names: spf:spf.protection.outlook.com",
		"2001:db8::/64":   "blocked",
	}
	start := time.Now()
	out, _ := h.replay()
	h.wantResults(out, want)
	if took := time.Since(start); took > dnsTimeout+time.Second {
		t.Errorf("replay with an unresponsive DNS server took %s, want about %s at most", took, dnsTimeout)
	}
	if n := h.ptrQueryCount("198.18.0.1"); n != 1 {
		t.Errorf("got %d PTR queries for one source, want 1", n)
	}
	for _, s := range []string{"198.18.8.8", "198.18.9.9", "40.107.0.41"} {
		if h.ptrQueryCount(s) > 0 {
			t.Errorf("looked up %s, which is exempt without DNS", s)
		}
	}

	// Without DNS, only the config, Postfix and the built-in networks exempt a source.
	for prefix, result := range want {
		needsDNS := !strings.HasPrefix(result, "never") && prefix != "40.107.0.41/32"
		if needsDNS {
			want[prefix] = "blocked, not checked: [reverse name networks of allowed senders MXs of our own domains]"
		}
	}
	queriesBefore := h.queryCount()
	out, _ = h.replay("--no-dns")
	h.wantResults(out, want)
	if n := h.queryCount() - queriesBefore; n > 0 {
		t.Errorf("--no-dns made %d DNS queries, want 0", n)
	}
}

// TestSignalCancelsDNSLookupsAndPrintsResult checks behavior on which the distribution package relies.
func TestSignalCancelsDNSLookupsAndPrintsResult(t *testing.T) {
	h := newTestHost(t)
	const silent = "198.18.0.6"
	h.dns.DropQueries(resolvetest.ReverseName(t, silent))
	h.dictionaryAttack(silent, 30)
	log := h.writeLog()

	// The signal arrives while replay waits for the PTR record.
	ctx, signal := context.WithCancel(t.Context())
	go func() {
		defer signal()
		for h.ptrQueryCount(silent) == 0 && t.Context().Err() == nil {
			time.Sleep(time.Millisecond)
		}
	}()

	start := time.Now()
	result := runWithConfig(ctx, h.configPath, log)
	if took := time.Since(start); took > dnsTimeout/2 {
		t.Errorf("replay took %s despite the signal, want at most %s", took, dnsTimeout/2)
	}
	result.wantExit(t, 0)
	wantText(t, result.stdout, "PTR", " lookups were skipped or failed")
}

func TestReplayWithoutBlocksMakesNoDNSQueries(t *testing.T) {
	h := newTestHost(t)
	h.appendConfig("own_domains: [example.org]")
	h.acceptMessage("198.18.0.1")
	h.dictionaryAttack("198.18.0.1", 1)
	h.dictionaryAttack("40.107.0.41", 30)

	h.replay()
	if n := h.queryCount(); n > 0 {
		t.Errorf("got %d DNS queries, want 0", n)
	}
}

// fail2banLogLine returns a fail2ban log line for a ban or unban.
func fail2banLogLine(at time.Time, jail, what string) string {
	const layout = "2006-01-02 15:04:05,123"
	return fmt.Sprintf("%s fail2ban.actions        [415]: NOTICE  [%s] %s\n", at.Format(layout), jail, what)
}

// comparisonLines formats each row of a comparison. "here" is the replayed config, and "there" is the other side. The
// numbers are accepted messages: in total, and while each side blocked the source.
func comparisonLines(out []map[string]any) (list []string) {
	for _, row := range out[:len(out)-1] {
		list = append(list, fmt.Sprintf("%s blocked=%s total=%v here=%v there=%v", row["source"], row["blocked"],
			row["accepted"], row["accepted_while_blocked_here"], row["accepted_while_blocked_there"]))
	}
	return list
}

func (h *testHost) wantComparison(out []map[string]any, want ...string) {
	h.t.Helper()
	if diff := cmp.Diff(want, comparisonLines(out)); diff != "" {
		h.t.Errorf("comparison mismatch (-want +got):\n%s", diff)
	}
}

// TestReplayComparesWithFail2ban checks that the output shows which sources a switch from fail2ban would block or
// unblock, and how much mail they sent. Compressed and rotated fail2ban logs must be detected by their content.
func TestReplayComparesWithFail2ban(t *testing.T) {
	h := newTestHost(t)
	start := h.at
	h.acceptMessage("198.18.0.1")
	h.acceptMessage("198.18.0.1") // fail2ban bans the source right after this message
	banned := h.at
	h.acceptMessage("198.18.0.1")
	h.dictionaryAttack("198.18.0.2", 30)
	h.acceptMessage("198.18.0.2")
	h.dictionaryAttack("198.18.0.3", 30)
	h.dictionaryAttack("2001:db8::3", 30)
	h.dictionaryAttack("40.107.0.41", 30)

	oldBans := fail2banLogLine(start.Add(-time.Hour), "postfix", "Ban 198.18.0.9") +
		fail2banLogLine(start.Add(-time.Minute), "postfix", "Unban 198.18.0.9")
	bans := fail2banLogLine(banned, "postfix-sasl", "Ban 198.18.0.1") +
		fail2banLogLine(banned, "sshd", "Ban 198.18.0.7") +
		fail2banLogLine(banned, "postfix-sasl", "198.18.0.1 already banned") +
		fail2banLogLine(banned.Add(time.Second), "dovecot", "Restore Ban 198.18.0.3") +
		fail2banLogLine(banned.Add(time.Second), "dovecot", "Restore Ban 2001:db8::3") +
		fail2banLogLine(banned.Add(time.Second), "postfix", "Ban 40.107.0.41") +
		fail2banLogLine(banned.Add(time.Minute), "postfix", "Unban 40.107.0.41")
	compressed := h.writeFile("a.log.gz", gzipped(t, bans))
	rotated := h.writeFile("b.log", oldBans)

	// The JSON output has a row for each source.
	out, stderr := h.replay("--against", compressed, "--against", rotated)
	h.wantComparison(out,
		"198.18.0.1/32 blocked=there total=3 here=0 there=1",
		"198.18.0.2/32 blocked=here total=1 here=1 there=0",
		"40.107.0.41/32 blocked=there total=0 here=0 there=0",
		"198.18.0.3/32 blocked=both total=0 here=0 there=0",
		"2001:db8::/64 blocked=both total=0 here=0 there=0")
	wantText(t, stderr, "not mail-related: sshd (1)")

	// The table gives the reasons and the totals.
	wantText(t, h.run("--against", compressed).stdout,
		"198.18.0.1   3         1              only fail2ban  banned 1x by postfix-sasl",
		"mxshield: exempt: spf:spf.protection.outlook.com",
		"Clients blocked only by mxshield: 1 (1 with accepted mail); only by fail2ban: 2 (1 with accepted mail); "+
			"by both: 2 (0 with accepted mail)")

	// The flag --jail selects a jail that is not mail-related.
	out, _ = h.replay("--against", compressed, "--jail", "sshd")
	const sshBan = "198.18.0.7/32 blocked=there total=0 here=0 there=0"
	if rows := comparisonLines(out); len(rows) != 4 || !slices.Contains(rows, sshBan) {
		t.Errorf("--jail sshd gives the rows %q, want the three blocks of mxshield and %q", rows, sshBan)
	}
}

func TestReplayComparesTwoConfigs(t *testing.T) {
	h := newTestHost(t)
	h.appendConfig("allow: [198.18.0.1]")
	h.dictionaryAttack("198.18.0.1", 30)
	h.dictionaryAttack("198.18.0.2", 30)
	h.acceptMessage("198.18.0.2")
	h.dictionaryAttack("198.18.0.3", 30)

	other := h.writeFile("new.yaml", "# from fail2ban: what it did\nallow: [198.18.0.2]\n")
	out, stderr := h.replay("--against", other)
	h.wantComparison(out,
		"198.18.0.2/32 blocked=here total=1 here=1 there=0",
		"198.18.0.1/32 blocked=there total=0 here=0 there=0",
		"198.18.0.3/32 blocked=both total=0 here=0 there=0")
	if stderr != "" {
		t.Errorf("replay printed the notes %q, want none", stderr)
	}

	// A config does not differ from itself.
	result := h.run("--against", h.configPath)
	result.wantExit(t, 0)
	wantText(t, result.stdout,
		"198.18.0.2  1 ",
		"blocked only by --config "+h.configPath+": 0 (0 with accepted mail); "+
			"only by "+h.configPath+": 0 (0 with accepted mail); by both: 2 (1 ")
}

func TestReplayExplainsUnusableComparisonInput(t *testing.T) {
	h := newTestHost(t)
	h.dictionaryAttack("198.18.0.2", 30)
	oldBans := fail2banLogLine(h.at.AddDate(-1, 0, 0), "postfix", "Ban 198.18.0.9") +
		fail2banLogLine(h.at.AddDate(-1, 0, 1), "postfix", "Unban 198.18.0.9")
	sshBan := fail2banLogLine(h.at, "sshd", "Ban 198.18.0.9")

	for _, tt := range []struct {
		name, text  string
		code        int
		wantMessage string
	}{
		{"empty.log", "", 0, "contains no bans by the selected jails"},
		{"empty.yaml", "", 0, ""},
		{"ssh.log", sshBan, 0, "not mail-related: sshd (1); use --jail NAME to include a jail"},
		{"old.log", oldBans, 0, "The periods do not overlap"},
		{"mail.log.1", strings.Join(h.lines, "\n"), usageExitCode, "neither a fail2ban log nor a config"},
		{"wrong.yaml", "allow: [198.18.0.300]\n", usageExitCode, "wrong.yaml, line 1"},
		{"a.log.xz", "\xfd7zXZ\x00", failureExitCode, "unexpected EOF"},
		{"a.log.zip", "PK\x03\x04", failureExitCode, "mxshield-agent replay --against - FILE..."},
	} {
		t.Run(tt.name, func(t *testing.T) {
			result := h.run("--no-dns", "--against", h.writeFile(tt.name, tt.text))
			result.wantExit(t, tt.code)
			wantText(t, result.stderr, tt.wantMessage)
			if tt.wantMessage == "" && result.stderr != "" {
				t.Errorf("replay printed the notes %q, want none", result.stderr)
			}
		})
	}

	result := h.run("--events", "--against", h.writeFile("empty.yaml", ""))
	result.wantExit(t, usageExitCode)
	wantText(t, result.stderr, "cannot be used together")

	missing := filepath.Join(h.dir, "none")
	h.run("--against", missing).wantExit(t, failureExitCode)
}
