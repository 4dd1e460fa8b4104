package replay

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
)

// A testHost simulates a mail host whose logs are replayed. It has a directory for its files, including a fake
// postconf, and a DNS server on loopback.
type testHost struct {
	t     testing.TB
	dir   string
	dns   *resolvetest.Server
	at    time.Time
	lines []string
	seq   int
}

func newTestHost(t *testing.T) *testHost {
	n, r, _ := resolvetest.Serve(t)
	h := &testHost{t: t, dir: t.TempDir(), dns: n, at: time.Date(2026, 3, 2, 10, 0, 0, 0, time.UTC)}
	t.Setenv("PATH", h.dir)
	h.writeFile("conf.yaml", fmt.Sprintf("dns: {resolvers: [%q]}\n", r.Servers()[0]))
	return h
}

// writeFile writes a file in the host's directory and returns its path.
func (h *testHost) writeFile(name, text string) string {
	h.t.Helper()
	path := filepath.Join(h.dir, name)
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		h.t.Fatal(err)
	}
	return path
}

// appendConfig appends text to the host's config file.
func (h *testHost) appendConfig(text string) {
	h.t.Helper()
	was, err := os.ReadFile(filepath.Join(h.dir, "conf.yaml"))
	if err != nil {
		h.t.Fatal(err)
	}
	h.writeFile("conf.yaml", string(was)+text+"\n")
}

func (h *testHost) logf(format string, args ...any) {
	h.lines = append(h.lines, h.at.Format(time.RFC3339)+" mx1 postfix/"+fmt.Sprintf(format, args...))
	h.at = h.at.Add(time.Second)
}

// dictionaryAttack logs n attempts by source to send to unknown recipients.
func (h *testHost) dictionaryAttack(source string, n int) {
	for range n {
		h.seq++
		h.logf("smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <x%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x%d@example.org> proto=ESMTP helo=<h>", source, h.seq, h.seq)
	}
}

// acceptMessage logs an accepted message from source.
func (h *testHost) acceptMessage(source string) {
	h.seq++
	h.logf("smtpd[7]: 4A%08X: client=unknown[%s]", h.seq, source)
	h.logf("qmgr[8]: 4A%08X: from=<s@example.net>, size=300, nrcpt=1 (queue active)", h.seq)
}

// replay runs the command on the logged lines and returns its decoded JSON output.
func (h *testHost) replay(args ...string) (out []map[string]any, stderr string) {
	h.t.Helper()
	text, stderr, code := h.run(append([]string{"-o", "json"}, args...)...)
	if code != 0 {
		h.t.Fatalf("%q: exit %d, %s", args, code, stderr)
	}
	for line := range strings.Lines(text) {
		m := map[string]any{}
		if err := json.Unmarshal([]byte(line), &m); err != nil {
			h.t.Fatalf("%v in %s", err, line)
		}
		out = append(out, m)
	}
	return out, stderr
}

func (h *testHost) run(args ...string) (stdout, stderr string, code int) {
	h.t.Helper()
	log := h.writeFile("mail.log", strings.Join(h.lines, "\n")+"\n")
	var out, errs bytes.Buffer
	code = runProgram(context.Background(), slices.Concat([]string{"mxshield-agent", "--config", filepath.Join(h.dir, "conf.yaml"), "replay"}, args, []string{log}), &out, &errs)
	return out.String(), errs.String(), code
}

// resultsBySource returns the result for each source: "blocked" with any missing lookups, or the rule that exempted it.
func resultsBySource(out []map[string]any) map[string]string {
	m := map[string]string{}
	for _, x := range out[:len(out)-1] {
		m[x["prefix"].(string)] = "blocked"
		if u, ok := x["not_asked"]; ok {
			m[x["prefix"].(string)] = fmt.Sprintf("blocked, not checked: %v", u)
		}
	}
	if open, ok := out[len(out)-1]["spared"].([]any); ok {
		for _, x := range open {
			s := x.(map[string]any)
			m[s["source"].(string)] = fmt.Sprintf("%s: %s", s["gate"], s["by"])
		}
	}
	return m
}

func (h *testHost) wantResults(out []map[string]any, want map[string]string) {
	h.t.Helper()
	if got := resultsBySource(out); !maps.Equal(got, want) {
		h.t.Errorf("got  %q\nwant %q", got, want)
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
	h.appendConfig("allow: [198.18.8.0/24, \"spf:partner.example.net\", \"domain:sender.example.net\"]\nown_domains: [example.org]")
	h.writeFile("postconf", "#!/bin/sh\ncase \"$*\" in *mynetworks) echo 127.0.0.0/8 198.18.9.0/24;; *) echo example.com;; esac\n")
	h.dns.Set("partner.example.net.", "TXT", `"v=spf1 ip4:198.18.7.0/24 -all"`)
	h.dns.Set(resolvetest.ReverseName(t, "198.18.0.1"), "PTR", "mta1.sender.example.net.")
	h.dns.Set("mta1.sender.example.net.", "A", "198.18.0.1")
	// This PTR record fails forward confirmation.
	h.dns.Set(resolvetest.ReverseName(t, "198.18.0.2"), "PTR", "mta1.sender.example.net.")
	h.dns.Set("example.org.", "MX", "20 mx2.example.org.")
	h.dns.Set("mx2.example.org.", "A", "198.18.0.3")
	h.dns.Set("example.com.", "MX", "20 mx2.example.com.")
	h.dns.Set("mx2.example.com.", "A", "198.18.0.4")
	h.dns.DropQueries(resolvetest.ReverseName(t, "198.18.0.6"))
	const silent = "198.18.0.6"
	sources := []string{"198.18.8.8", "198.18.9.9", "198.18.7.7", "198.18.0.1", "198.18.0.2", "198.18.0.3", "198.18.0.4", "198.18.0.5", "40.107.0.41", silent, "2001:db8::7"}
	for range 2 {
		for _, s := range sources {
			h.dictionaryAttack(s, 30)
		}
		h.at = h.at.Add(100 * time.Hour) // let the first block expire
	}
	want := map[string]string{
		"198.18.8.8/32": "never: allowlist entry in config line 2", "198.18.9.9/32": "never: Postfix mynetworks", "198.18.7.7/32": "names: spf:partner.example.net",
		"198.18.0.1/32": "names: domain:sender.example.net", "198.18.0.2/32": "blocked", "198.18.0.5/32": "blocked", "2001:db8::/64": "blocked",
		"198.18.0.3/32": "others: it is an MX host of a local domain (198.18.0.3)", "198.18.0.4/32": "others: it is an MX host of a local domain (198.18.0.4)",
		"40.107.0.41/32": "names: spf:spf.protection.outlook.com", "198.18.0.6/32": "blocked, not checked: [reverse name]",
	}
	start := time.Now()
	out, _ := h.replay()
	h.wantResults(out, want)
	if took := time.Since(start); took > dnsTimeout+time.Second {
		t.Errorf("waited %s for an unresponsive DNS server", took)
	}
	if n := h.ptrQueryCount("198.18.0.1"); n != 1 {
		t.Errorf("got %d PTR queries for one source, want 1", n)
	}
	for _, s := range []string{"198.18.8.8", "198.18.9.9", "40.107.0.41"} {
		if h.ptrQueryCount(s) > 0 {
			t.Errorf("looked up %s, which is exempt without DNS", s)
		}
	}

	asked := h.queryCount()
	out, _ = h.replay("--no-dns")
	for p, v := range want {
		if v == "blocked" || strings.Contains(v, "not checked") || p == "198.18.7.7/32" || p == "198.18.0.1/32" || strings.HasPrefix(v, "others") {
			want[p] = "blocked, not checked: [reverse name networks of allowed senders MXs of our own domains]"
		}
	}
	h.wantResults(out, want)
	if n := h.queryCount() - asked; n > 0 {
		t.Errorf("--no-dns made %d DNS queries", n)
	}
}

// TestSignalCancelsDNSLookupsAndPrintsResult checks behavior on which the distribution package relies.
func TestSignalCancelsDNSLookupsAndPrintsResult(t *testing.T) {
	h := newTestHost(t)
	const silent = "198.18.0.6"
	h.dns.DropQueries(resolvetest.ReverseName(t, silent))
	h.dictionaryAttack(silent, 30)
	log := h.writeFile("mail.log", strings.Join(h.lines, "\n")+"\n")
	ctx, signal := context.WithCancel(t.Context())
	go func() {
		defer signal()
		for h.ptrQueryCount(silent) == 0 && t.Context().Err() == nil {
			time.Sleep(time.Millisecond)
		}
	}()
	start := time.Now()
	var out, errs bytes.Buffer
	code := runProgram(ctx, []string{"mxshield-agent", "--config", filepath.Join(h.dir, "conf.yaml"), "replay", log}, &out, &errs)
	if took := time.Since(start); code != 0 || !strings.Contains(out.String(), "; PTR") || !strings.Contains(out.String(), " exemptions not checked") || took > dnsTimeout/2 {
		t.Errorf("exit %d after %s, %s\n%s", code, took, &errs, &out)
	}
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
	return at.Format("2006-01-02 15:04:05,123") + " fail2ban.actions        [415]: NOTICE  [" + jail + "] " + what + "\n"
}

// comparisonLines formats each row of a comparison as "source side accepted while-blocked-here/there".
func comparisonLines(out []map[string]any) (list []string) {
	for _, x := range out[:len(out)-1] {
		list = append(list, fmt.Sprintf("%s %s %v %v/%v", x["source"], x["blocked"], x["accepted"], x["accepted_while_blocked_here"], x["accepted_while_blocked_there"]))
	}
	return list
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
	old := fail2banLogLine(start.Add(-time.Hour), "postfix", "Ban 198.18.0.9") + fail2banLogLine(start.Add(-time.Minute), "postfix", "Unban 198.18.0.9")
	log := fail2banLogLine(banned, "postfix-sasl", "Ban 198.18.0.1") + fail2banLogLine(banned, "sshd", "Ban 198.18.0.7") + fail2banLogLine(banned, "postfix-sasl", "198.18.0.1 already banned") +
		fail2banLogLine(banned.Add(time.Second), "dovecot", "Restore Ban 198.18.0.3") + fail2banLogLine(banned.Add(time.Second), "dovecot", "Restore Ban 2001:db8::3") +
		fail2banLogLine(banned.Add(time.Second), "postfix", "Ban 40.107.0.41") + fail2banLogLine(banned.Add(time.Minute), "postfix", "Unban 40.107.0.41")
	var z bytes.Buffer
	w := gzip.NewWriter(&z)
	if _, err := w.Write([]byte(log)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	compressed := h.writeFile("a.log.gz", z.String())
	out, errs := h.replay("--against", compressed, "--against", h.writeFile("b.log", old))
	want := []string{"198.18.0.1/32 there 3 0/1", "198.18.0.2/32 here 1 1/0", "40.107.0.41/32 there 0 0/0", "198.18.0.3/32 both 0 0/0", "2001:db8::/64 both 0 0/0"}
	if got := comparisonLines(out); !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
	if !strings.Contains(errs, "not mail-related: sshd (1)") {
		t.Errorf("stderr does not mention the ignored jail: %q", errs)
	}
	text, _, _ := h.run("--against", compressed)
	for _, s := range []string{"198.18.0.1   3         1              only fail2ban  banned 1x by postfix-sasl", "mxshield: exempt: spf:spf.protection.outlook.com",
		"Clients blocked only by mxshield: 1 (1 with accepted mail); only by fail2ban: 2 (1 with accepted mail); by both: 2 (0 with accepted mail)"} {
		if !strings.Contains(text, s) {
			t.Errorf("missing %q in\n%s", s, text)
		}
	}
	if out, _ := h.replay("--against", compressed, "--jail", "sshd"); len(out) != 5 || !slices.Contains(comparisonLines(out), "198.18.0.7/32 there 0 0/0") {
		t.Errorf("--jail sshd: %q", comparisonLines(out))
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
	out, errs := h.replay("--against", other)
	want := []string{"198.18.0.2/32 here 1 1/0", "198.18.0.1/32 there 0 0/0", "198.18.0.3/32 both 0 0/0"}
	if got := comparisonLines(out); !slices.Equal(got, want) || errs != "" {
		t.Errorf("got  %q\nwant %q\n%s", got, want, errs)
	}
	conf := filepath.Join(h.dir, "conf.yaml")
	if text, _, code := h.run("--against", conf); code != 0 || !strings.HasPrefix(text, "blocked only by --config "+conf+": 0 (0 with accepted mail); only by "+conf+": 0 (0 with accepted mail); by both: 2 (1 ") && !strings.Contains(text, "198.18.0.2  1 ") {
		t.Errorf("the same config: exit %d\n%s", code, text)
	}
}

func TestReplayExplainsUnusableComparisonInput(t *testing.T) {
	h := newTestHost(t)
	h.dictionaryAttack("198.18.0.2", 30)
	old := fail2banLogLine(h.at.AddDate(-1, 0, 0), "postfix", "Ban 198.18.0.9") + fail2banLogLine(h.at.AddDate(-1, 0, 1), "postfix", "Unban 198.18.0.9")
	for _, c := range []struct {
		name, text  string
		code        int
		wantMessage string
	}{
		{"empty.log", "", 0, "contains no bans by the selected jails"},
		{"empty.yaml", "", 0, ""},
		{"ssh.log", fail2banLogLine(h.at, "sshd", "Ban 198.18.0.9"), 0, "not mail-related: sshd (1); use --jail NAME to include a jail"},
		{"old.log", old, 0, "the periods do not overlap"},
		{"mail.log.1", strings.Join(h.lines, "\n"), 2, "neither a fail2ban log nor a config"},
		{"wrong.yaml", "allow: [198.18.0.300]\n", 2, "wrong.yaml, line 1"},
		{"a.log.xz", "\xfd7zXZ\x00", 1, "unexpected EOF"},
		{"a.log.zip", "PK\x03\x04", 1, "mxshield-agent replay --against - FILE..."},
	} {
		if _, errs, code := h.run("--no-dns", "--against", h.writeFile(c.name, c.text)); code != c.code || !strings.Contains(errs, c.wantMessage) || c.wantMessage == "" && errs != "" {
			t.Errorf("%s: exit %d, %s", c.name, code, errs)
		}
	}
	if _, errs, code := h.run("--events", "--against", h.writeFile("empty.yaml", "")); code != 2 || !strings.Contains(errs, "cannot be used together") {
		t.Errorf("--events: exit %d, %s", code, errs)
	}
	if _, _, code := h.run("--against", filepath.Join(h.dir, "none")); code != 1 {
		t.Errorf("no file: exit %d", code)
	}
}
