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
	"strings"
	"testing"
	"time"
)

// writeRotatedLogs writes three days of logs as logrotate leaves them, with one unknown recipient per hour. It returns
// the paths in shell glob order.
func writeRotatedLogs(t *testing.T) (dir string, paths []string) {
	t.Helper()
	dir = t.TempDir()
	start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for day, name := range []string{"mail.log.2.gz", "mail.log.1", "mail.log"} {
		var b bytes.Buffer
		for h := range 24 {
			at := start.Add(time.Duration(24*day+h) * time.Hour)
			fmt.Fprintf(&b, "%s mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.%d]: 550 5.1.1 <x@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.net> to=<x@example.org> proto=ESMTP helo=<h>\n", at.Format(time.Stamp), 24*day+h)
		}
		data := b.Bytes()
		if strings.HasSuffix(name, ".gz") {
			var z bytes.Buffer
			w := gzip.NewWriter(&z)
			_, _ = w.Write(data)
			if err := w.Close(); err != nil {
				t.Fatal(err)
			}
			data = z.Bytes()
		}
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, data, 0o600); err != nil {
			t.Fatal(err)
		}
		end := start.AddDate(0, 0, day+1)
		if err := os.Chtimes(path, end, end); err != nil {
			t.Fatal(err)
		}
	}
	return dir, []string{filepath.Join(dir, "mail.log"), filepath.Join(dir, "mail.log.1"), filepath.Join(dir, "mail.log.2.gz")}
}

func replayFiles(t *testing.T, args ...string) (stdout, stderr string, code int) {
	t.Helper()
	conf := filepath.Join(t.TempDir(), "conf.yaml")
	if err := os.WriteFile(conf, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	var out, errs bytes.Buffer
	code = runProgram(context.Background(), append([]string{"mxshield-agent", "--config", conf, "replay", "--no-dns"}, args...), &out, &errs)
	return out.String(), errs.String(), code
}

// TestReplayReadsOldestLogFirst checks that argument order is irrelevant. `replay mail.log*` passes the newest file
// first.
func TestReplayReadsOldestLogFirst(t *testing.T) {
	_, paths := writeRotatedLogs(t)
	first := ""
	for _, order := range [][]int{{0, 1, 2}, {2, 1, 0}, {1, 2, 0}} {
		args := []string{"--events"}
		for _, i := range order {
			args = append(args, paths[i])
		}
		out, errs, code := replayFiles(t, args...)
		lines := strings.Split(strings.TrimSpace(out), "\n")
		if code != 0 || len(lines) != 72 {
			t.Fatalf("exit %d, %d lines, %s", code, len(lines), errs)
		}
		for i, l := range lines {
			if want := fmt.Sprintf(" %d 198.18.0.%d unknown_recipient 1", i%24+1, i); !strings.HasSuffix(l, want) {
				t.Fatalf("order %v, line %d: %s, want %s", order, i, l, want)
			}
		}
		if noted := strings.Contains(errs, "in chronological order"); noted == (order[0] == 2) {
			t.Errorf("order %v: %s", order, errs)
		}
		if first == "" {
			first = out
		} else if out != first {
			t.Error("the events depend on the order of the arguments")
		}
	}
}

// TestReplayMergesOverlappingLogs checks that a failed login in two logs counts once. No line may be lost, although one
// log has no timestamps, one is empty and one lacks a final newline.
func TestReplayMergesOverlappingLogs(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	var mail, dovecot strings.Builder
	for i := range 2000 {
		at := time.Date(2026, 3, 1, 0, 0, 10*i, 0, time.UTC)
		fmt.Fprintf(&mail, "%s mx1 postfix/submission/smtpd[7]: warning: unknown[198.18.%d.1]: SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=u%d@example.org\n", at.Format(time.RFC3339), i%8, i)
		fmt.Fprintf(&dovecot, "%s auth: Info: passwd-file(u%d@example.org,198.18.%d.1): Password mismatch\n\n", at.Add(time.Second).Format(time.DateTime), i, i%8)
	}
	files := []string{write("mail.log", strings.TrimSuffix(mail.String(), "\n")), write("dovecot.log", dovecot.String()), write("empty", ""), write("words", "no stamp\nhere")}
	out, errs, code := replayFiles(t, append([]string{"--events"}, files...)...)
	if n := strings.Count(out, "auth_failure"); code != 0 || n != 2000 {
		t.Errorf("exit %d, %d failures of 2000, %s", code, n, errs)
	}
	if n := strings.Count(out, " other "); n != 2000 {
		t.Errorf("got %d duplicate failures, want 2000", n)
	}
	out, _, _ = replayFiles(t, append([]string{"-o", "json"}, files...)...)
	if !strings.Contains(out, `"lines":6002,`) {
		t.Errorf("summary %s", out[max(0, len(out)-300):])
	}
}

func TestReplayRejectsUnsupportedFileFormats(t *testing.T) {
	dir := t.TempDir()
	for magic, wantMessage := range map[string]string{"\xfd7zXZ\x00\x00": "EOF", "PK\x03\x04": "unzip -p", "BZh91AY": "EOF", "\x1f\x8b\x08\x00": "EOF",
		"\xff\xfeM\x00a\x00": "iconv -f UTF-16 -t UTF-8", "\xfe\xff\x00M\x00a": "iconv -f UTF-16"} {
		path := filepath.Join(dir, "log")
		if err := os.WriteFile(path, []byte(magic), 0o600); err != nil {
			t.Fatal(err)
		}
		if out, errs, code := replayFiles(t, path); code != 1 || !strings.Contains(errs, wantMessage) || !strings.Contains(errs, path) {
			t.Errorf("%q: exit %d, %q, %q", magic, code, out, errs)
		}
	}
}

// TestTrustListsFlagIgnoresDNSBLErrors checks that an error that a DNSBL returns for every query does not count against
// the client.
func TestTrustListsFlagIgnoresDNSBLErrors(t *testing.T) {
	reject := func(a, why string) string {
		return fmt.Sprintf("2026-03-01T10:00:00Z mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 554 5.7.1 Service unavailable; Client host [%s] blocked using zen.example; %s; from=<open.resolver@example.net> to=<u@example.org> proto=ESMTP helo=<error: h>\n", a, a, why) +
			"2026-03-01T10:00:00Z mx1 postfix/smtpd[7]: disconnect from unknown[" + a + "]\n"
	}
	path := filepath.Join(t.TempDir(), "log")
	text := strings.Repeat(reject("198.18.0.1", "https://check.example/ip/198.18.0.1")+
		reject("198.18.0.2", "Error: open resolver; https://check.example/returnc/pub/192.0.2.53")+
		reject("198.18.0.3", "https://check.example/returnc/pub/192.0.2.53/"), 4)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	out, _, code := replayFiles(t, "--trust-lists", "-o", "json", path)
	if code != 0 || !strings.Contains(out, `"prefix":"198.18.0.1/32","cause":"dnsbl"`) || !strings.Contains(out, `"blocks":1,`) {
		t.Errorf("exit %d\n%s", code, out)
	}
	out, _, _ = replayFiles(t, "-o", "json", path)
	if !strings.Contains(out, `"blocks":0,`) {
		t.Errorf("without --trust-lists:\n%s", out)
	}
}

// TestReplayUnwrapsGrepAndContainerLogs checks that wrappers are removed and that the files are still read in
// chronological order.
func TestReplayUnwrapsGrepAndContainerLogs(t *testing.T) {
	_, paths := writeRotatedLogs(t)
	plain, errs, code := replayFiles(t, "--events", "-o", "json", paths[0], paths[1])
	if code != 0 || strings.Count(plain, "\n") != 48 {
		t.Fatalf("exit %d, %s", code, errs)
	}
	for what, wrap := range map[string]func(i int, line string) string{
		"grep": func(_ int, l string) string { return "x/mail.log:" + l },
		"json-file": func(_ int, l string) string {
			b, err := json.Marshal(map[string]string{"log": l + "\n", "stream": "stdout", "time": "2026-03-04T00:00:00.1Z"})
			if err != nil {
				t.Fatal(err)
			}
			return string(b)
		},
		"CRI": func(i int, l string) string {
			return "2026-03-04T00:00:00.1Z stdout P " + l[:i] + "\n2026-03-04T00:00:00.1Z stdout F " + l[i:]
		},
	} {
		_, wrapped := writeRotatedLogs(t)
		for _, p := range wrapped[:2] {
			b, err := os.ReadFile(p)
			if err != nil {
				t.Fatal(err)
			}
			fi, err := os.Stat(p)
			if err != nil {
				t.Fatal(err)
			}
			var out strings.Builder
			for i, l := range strings.Split(strings.TrimSuffix(string(b), "\n"), "\n") {
				fmt.Fprintln(&out, wrap(i, l))
			}
			if err := os.WriteFile(p, []byte(out.String()), 0o600); err != nil {
				t.Fatal(err)
			}
			if err := os.Chtimes(p, fi.ModTime(), fi.ModTime()); err != nil {
				t.Fatal(err)
			}
		}
		got, errs, code := replayFiles(t, "--events", "-o", "json", wrapped[0], wrapped[1])
		sources := func(out string) string {
			var s []string
			for _, l := range strings.Split(out, "\n") {
				if _, event, ok := strings.Cut(l, `"source"`); ok {
					s = append(s, event)
				}
			}
			return strings.Join(s, "\n")
		}
		if code != 0 || sources(got) != sources(plain) {
			t.Errorf("%s: exit %d, %s, got\n%s", what, code, errs, got)
		}
	}
}

func TestReplayReadsOrReportsCRLineEnds(t *testing.T) {
	const line = "2026-03-01T10:00:00Z mx1 postfix/smtpd[7]: warning: non-SMTP command from unknown[198.18.0.1]: GET /"
	path := filepath.Join(t.TempDir(), "log")
	replayText := func(text string) (stdout, stderr string) {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		stdout, stderr, _ = replayFiles(t, "--events", path)
		return stdout, stderr
	}
	for _, n := range []int{2, 1000} {
		want, _ := replayText(strings.Repeat(line+"\n", n))
		if got, _ := replayText(strings.Repeat(line+"\r", n)); got != want || !strings.Contains(got, "198.18.0.1") {
			t.Errorf("replay of %d lines that end in CR printed %.300q, want %.300q", n, got, want)
		}
	}
	if _, got := replayText(line + "\n" + strings.Repeat(line+"\r", 5)); !strings.Contains(got, "line 2: a carriage return") {
		t.Errorf("replay of mixed line ends printed the notes %q, want one about the CR in line 2", got)
	}
	if _, got := replayText(strings.Repeat(line+"\r\n", 5)); strings.Contains(got, "carriage return") {
		t.Errorf("replay of CRLF line ends printed the notes %q, want none about CR", got)
	}
}

// The container's clock is not in the host's time zone, and its log is years older than the file.
func TestReplayDatesContainerLinesByTheirRecords(t *testing.T) {
	at := time.Date(2021, 3, 1, 10, 0, 0, 0, time.UTC)
	forms := maps.Clone(logForms)
	delete(forms, "syslog")
	forms["docker logs -t"] = func(at time.Time, _, text string) string { return at.Format(time.RFC3339) + " " + text }
	forms["journalctl"] = func(at time.Time, _, text string) string {
		return at.Format(time.RFC3339) + " host mail[700]: " + text
	}

	attack := parityLog{at: at}
	attack.rejects("198.18.0.1", 30, "550 5.1.1 <TO>: Recipient address rejected: User unknown in virtual mailbox table")
	for name, form := range forms {
		var log strings.Builder
		for _, line := range attack.lines {
			_, text, _ := strings.Cut(line, " ")
			fmt.Fprintln(&log, strings.TrimSpace(form(at, "stdout", "Mar  1 15:45:00 "+text+"\n")))
		}

		stdout, stderr, _ := replayFiles(t, "-o", "json", newTestHost(t).writeFile("log", log.String()))
		var block struct{ At time.Time }
		if err := json.NewDecoder(strings.NewReader(stdout)).Decode(&block); err != nil || !block.At.Equal(at) {
			t.Errorf("%s: replay printed %.200q and %q, want a block at %s", name, stdout, stderr, at)
		}
	}
}

func TestReplayNotesIgnoredLoginsOnce(t *testing.T) {
	log := parityLog{at: time.Now().UTC()}
	log.rejects("198.18.0.1", 60, "550 5.1.1 <TO>: Recipient address rejected: User unknown")
	_, stderr, _ := replayFiles(t, newTestHost(t).writeFile("log", log.encode(logForms["Docker"])))
	if n := strings.Count(stderr, "line 3: ignoring Dovecot's logins"); n != 1 || strings.Count(stderr, "ignoring") != 1 {
		t.Errorf("replay printed the notes %q, want one about the login in line 3", stderr)
	}
}

func TestReplayPrintsResultDespiteDamagedFile(t *testing.T) {
	h := newTestHost(t)
	h.dictionaryAttack("198.18.0.1", 30)
	log := h.writeFile("mail.log", strings.Join(h.lines, "\n")+"\n")
	config := h.writeFile("other.yaml", "block: {threshold: 10000}\n")
	bans := h.writeFile("fail2ban.log", "")

	_, paths := writeRotatedLogs(t)
	archive, err := os.ReadFile(paths[2])
	if err != nil {
		t.Fatal(err)
	}

	for _, size := range []int{4, len(archive) - 10} {
		damaged := h.writeFile("mail.log.1.gz", string(archive[:size]))
		for _, flags := range [][]string{nil, {"--against", config}, {"--against", bans}} {
			stdout, stderr, code := replayFiles(t, append(flags, log, damaged)...)
			if code != 1 || !strings.Contains(stdout, "198.18.0.1") || !strings.Contains(stderr, "incomplete: cannot read "+damaged) {
				t.Errorf("replay %q with %d bytes of an archive: exit %d, %q, %q; want exit 1, the block and the error", flags, size, code, stdout, stderr)
			}
		}
	}

	if stdout, _, code := replayFiles(t, log, log+".missing"); code != 1 || stdout != "" {
		t.Errorf("replay of a missing file: exit %d, %q; want exit 1 and no result", code, stdout)
	}
}
