package replay

import (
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

	"github.com/google/go-cmp/cmp"
	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
)

// writeRotatedLogs writes three days of logs as logrotate leaves them. In each hour, the client 198.18.0.HOUR has one
// unknown recipient. The paths are in shell glob order: mail.log, mail.log.1 and mail.log.2.gz.
func writeRotatedLogs(t *testing.T) (paths []string) {
	t.Helper()
	dir := t.TempDir()
	start := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for day, name := range []string{"mail.log.2.gz", "mail.log.1", "mail.log"} {
		var log strings.Builder
		for hour := 24 * day; hour < 24*(day+1); hour++ {
			at := start.Add(time.Duration(hour) * time.Hour)
			rejection := unknownRecipientLine(fmt.Sprint("198.18.0.", hour), "x")
			fmt.Fprintf(&log, "%s mx1 postfix/smtpd[7]: %s\n", at.Format(time.Stamp), rejection)
		}
		text := log.String()
		if strings.HasSuffix(name, ".gz") {
			text = gzipped(t, text)
		}

		path := filepath.Join(dir, name)
		writeFile(t, path, text)
		setModTime(t, path, start.AddDate(0, 0, day+1))
		paths = append(paths, path)
	}

	slices.Sort(paths)
	return paths
}

// replayFiles runs the command with the default config and without DNS.
func replayFiles(t *testing.T, args ...string) commandResult {
	t.Helper()
	emptyConfig := writeTempFile(t, "conf.yaml", "")
	return runWithConfig(context.Background(), emptyConfig, append([]string{"--no-dns"}, args...)...)
}

// TestReplayReadsOldestLogFirst checks that argument order is irrelevant. `replay mail.log*` passes the newest file
// first.
func TestReplayReadsOldestLogFirst(t *testing.T) {
	paths := writeRotatedLogs(t)
	newest, middle, oldest := paths[0], paths[1], paths[2]

	chronological := replayFiles(t, "--events", oldest, middle, newest)
	chronological.wantExit(t, 0)
	wantNoText(t, chronological.stderr, "in chronological order")

	lines := strings.Split(strings.TrimSpace(chronological.stdout), "\n")
	if len(lines) != 3*24 {
		t.Fatalf("got %d events, want %d", len(lines), 3*24)
	}
	for hour, line := range lines {
		lineInFile := hour%24 + 1
		want := fmt.Sprintf(" %d 198.18.0.%d unknown_recipient 1", lineInFile, hour)
		if !strings.HasSuffix(line, want) {
			t.Fatalf("event %d is %q, want it to end with %q", hour, line, want)
		}
	}

	// Any other order gives the same events, and a note.
	for _, files := range [][]string{{newest, middle, oldest}, {middle, oldest, newest}} {
		result := replayFiles(t, append([]string{"--events"}, files...)...)
		result.wantExit(t, 0)
		wantText(t, result.stderr, "in chronological order")
		if diff := cmp.Diff(chronological.stdout, result.stdout); diff != "" {
			t.Errorf("events of %q mismatch (-want +got):\n%s", files, diff)
		}
	}
}

// TestReplayMergesOverlappingLogs checks that a failed login in two logs counts once. No line may be lost, although one
// log has no timestamps, one is empty and one lacks a final newline.
func TestReplayMergesOverlappingLogs(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		writeFile(t, path, text)
		return path
	}

	const failedLogins = 2000
	var mail, dovecot strings.Builder
	for i := range failedLogins {
		at := time.Date(2026, 3, 1, 0, 0, 10*i, 0, time.UTC)
		fmt.Fprintf(&mail, "%s mx1 postfix/submission/smtpd[7]: warning: unknown[198.18.%d.1]: "+
			"SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=u%d@example.org\n",
			at.Format(time.RFC3339), i%8, i)
		fmt.Fprintf(&dovecot, "%s auth: Info: passwd-file(u%d@example.org,198.18.%d.1): Password mismatch\n\n",
			at.Add(time.Second).Format(time.DateTime), i, i%8)
	}
	files := []string{
		write("mail.log", strings.TrimSuffix(mail.String(), "\n")),
		write("dovecot.log", dovecot.String()),
		write("empty", ""),
		write("words", "no stamp\nhere"),
	}

	result := replayFiles(t, append([]string{"--events"}, files...)...)
	result.wantExit(t, 0)
	if n := strings.Count(result.stdout, "auth_failure"); n != failedLogins {
		t.Errorf("got %d failed logins, want %d", n, failedLogins)
	}
	if n := strings.Count(result.stdout, " other "); n != failedLogins {
		t.Errorf("got %d duplicate failures, want %d", n, failedLogins)
	}

	// Each failure has one line in mail.log, and one and a blank line in dovecot.log. The file "words" has two lines.
	result = replayFiles(t, append([]string{"-o", "json"}, files...)...)
	wantText(t, result.stdout, fmt.Sprintf(`"lines":%d,`, 3*failedLogins+2))
}

// PowerShell's > operator writes UTF-16 with CRLF, and Notepad may add a byte order mark to UTF-8.
func TestReplayReadsLogWithByteOrderMark(t *testing.T) {
	const line = "2026-03-01T10:00:00Z mx1 postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[198.18.0.1]: " +
		"550 5.1.1 <jörg@example.org>: Recipient address rejected: User unknown in local recipient table; " +
		"from=<a@example.net> to=<jörg@example.org> proto=ESMTP helo=<h>\r\n"
	const lines = 1000 // more than one buffer
	text := strings.Repeat(line, lines)

	path := writeTempFile(t, "log", text)
	want := replayFiles(t, "--events", path)
	if n := strings.Count(want.stdout, "unknown_recipient"); n != lines {
		t.Fatalf("the log without a byte order mark has %d events, want %d", n, lines)
	}

	for name, enc := range map[string]encoding.Encoding{
		"UTF-8":    unicode.UTF8BOM,
		"UTF-16LE": unicode.UTF16(unicode.LittleEndian, unicode.UseBOM),
		"UTF-16BE": unicode.UTF16(unicode.BigEndian, unicode.UseBOM),
	} {
		t.Run(name, func(t *testing.T) {
			encoded, err := enc.NewEncoder().String(text)
			if err != nil {
				t.Fatal(err)
			}
			writeFile(t, path, encoded)

			got := replayFiles(t, "--events", path)
			got.wantExit(t, 0)
			if diff := cmp.Diff(want.stdout, got.stdout); diff != "" {
				t.Errorf("events mismatch (-want +got):\n%s", diff)
			}
		})
	}
}

func TestReplayRejectsUnsupportedFileFormats(t *testing.T) {
	for _, tt := range []struct{ name, content, wantMessage string }{
		{"truncated xz", "\xfd7zXZ\x00\x00", "EOF"},
		{"truncated bzip2", "BZh91AY", "EOF"},
		{"truncated gzip", "\x1f\x8b\x08\x00", "EOF"},
		{"zip", "PK\x03\x04", "unzip -p"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			path := writeTempFile(t, "log", tt.content)
			result := replayFiles(t, path)
			result.wantExit(t, failureExitCode)
			wantText(t, result.stderr, tt.wantMessage, path)
		})
	}
}

// TestTrustListsFlagIgnoresDNSBLErrors checks that an error that a DNSBL returns for every query does not count against
// the client.
func TestTrustListsFlagIgnoresDNSBLErrors(t *testing.T) {
	reject := func(client, why string) string {
		const header = "2026-03-01T10:00:00Z mx1 postfix/smtpd[7]: "
		return fmt.Sprintf(header+"NOQUEUE: reject: RCPT from unknown[%[1]s]: 554 5.7.1 Service unavailable; "+
			"Client host [%[1]s] blocked using zen.example; %[2]s; "+
			"from=<open.resolver@example.net> to=<u@example.org> proto=ESMTP helo=<error: h>\n"+
			header+"disconnect from unknown[%[1]s]\n", client, why)
	}
	listed := reject("198.18.0.1", "https://check.example/ip/198.18.0.1")
	errorInWords := reject("198.18.0.2", "Error: open resolver; https://check.example/returnc/pub/192.0.2.53")
	errorInURL := reject("198.18.0.3", "https://check.example/returnc/pub/192.0.2.53/")
	overLimit := reject("198.18.0.4", "Your query volume is too high")
	path := writeTempFile(t, "log", strings.Repeat(listed+errorInWords+errorInURL+overLimit, 4))

	result := replayFiles(t, "--trust-lists", "-o", "json", path)
	result.wantExit(t, 0)
	wantText(t, result.stdout, `"prefix":"198.18.0.1/32","cause":"dnsbl"`, `"blocks":1,`)

	// Without the flag, no client is blocked.
	wantText(t, replayFiles(t, "-o", "json", path).stdout, `"blocks":0,`)
}

// TestReplayUnwrapsGrepAndContainerLogs checks that wrappers are removed and that the files are still read in
// chronological order.
func TestReplayUnwrapsGrepAndContainerLogs(t *testing.T) {
	// events returns the events of the two uncompressed logs, without file names and line numbers.
	events := func(t *testing.T, paths []string) (list []string) {
		result := replayFiles(t, "--events", "-o", "json", paths[0], paths[1])
		result.wantExit(t, 0)
		for line := range strings.Lines(result.stdout) {
			_, event, _ := strings.Cut(line, `"source"`)
			list = append(list, event)
		}
		return list
	}
	want := events(t, writeRotatedLogs(t))
	if len(want) != 2*24 {
		t.Fatalf("got %d events from the plain logs, want %d", len(want), 2*24)
	}

	for name, wrap := range map[string]func(i int, line string) string{
		"grep": func(_ int, line string) string { return "x/mail.log:" + line },
		"json-file": func(_ int, line string) string {
			return toJSON(map[string]any{"log": line + "\n", "stream": "stdout", "time": "2026-03-04T00:00:00.1Z"})
		},
		"CRI": func(i int, line string) string { // each line is split at another position
			return "2026-03-04T00:00:00.1Z stdout P " + line[:i] + "\n2026-03-04T00:00:00.1Z stdout F " + line[i:]
		},
	} {
		t.Run(name, func(t *testing.T) {
			paths := writeRotatedLogs(t)
			rewriteLines(t, paths[0], wrap)
			rewriteLines(t, paths[1], wrap)

			if diff := cmp.Diff(want, events(t, paths)); diff != "" {
				t.Errorf("events mismatch (-plain +wrapped):\n%s", diff)
			}
		})
	}
}

// rewriteLines replaces each line of a file with the result of rewrite, and keeps the modification time.
func rewriteLines(t *testing.T, path string, rewrite func(i int, line string) string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(path)
	if err != nil {
		t.Fatal(err)
	}

	lines := strings.Split(strings.TrimSuffix(string(text), "\n"), "\n")
	for i, line := range lines {
		lines[i] = rewrite(i, line)
	}
	writeFile(t, path, joinLines(lines))
	setModTime(t, path, info.ModTime())
}

func TestReplayReadsOrReportsCRLineEnds(t *testing.T) {
	const line = "2026-03-01T10:00:00Z mx1 postfix/smtpd[7]: warning: non-SMTP command from unknown[198.18.0.1]: GET /"
	path := filepath.Join(t.TempDir(), "log")
	replayText := func(text string) (stdout, stderr string) {
		writeFile(t, path, text)
		result := replayFiles(t, "--events", path)
		return result.stdout, result.stderr
	}

	for _, n := range []int{2, 1000} {
		want, _ := replayText(strings.Repeat(line+"\n", n))
		wantText(t, want, "198.18.0.1")

		got, _ := replayText(strings.Repeat(line+"\r", n))
		if got != want {
			t.Errorf("replay of %d lines that end in CR printed %.300q, want %.300q", n, got, want)
		}
	}

	_, notes := replayText(line + "\n" + strings.Repeat(line+"\r", 5))
	if !strings.Contains(notes, "line 2: a carriage return") {
		t.Errorf("replay of mixed line ends printed the notes %q, want one about the CR in line 2", notes)
	}

	_, notes = replayText(strings.Repeat(line+"\r\n", 5))
	if strings.Contains(notes, "carriage return") {
		t.Errorf("replay of CRLF line ends printed the notes %q, want none about CR", notes)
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
	attack.rejects("198.18.0.1", 30,
		"550 5.1.1 <TO>: Recipient address rejected: User unknown in virtual mailbox table")
	for name, form := range forms {
		var log strings.Builder
		for _, line := range attack.lines {
			_, text, _ := strings.Cut(line, " ")
			fmt.Fprintln(&log, strings.TrimSpace(form(at, "stdout", "Mar  1 15:45:00 "+text+"\n")))
		}

		path := newTestHost(t).writeFile("log", log.String())
		result := replayFiles(t, "-o", "json", path)

		var block struct{ At time.Time }
		err := json.NewDecoder(strings.NewReader(result.stdout)).Decode(&block)
		if err != nil || !block.At.Equal(at) {
			t.Errorf("%s: replay printed %.200q and %q, want a block at %s", name, result.stdout, result.stderr, at)
		}
	}
}

// The encoded log has several forged logins of Dovecot in nginx's output, the first in line 3.
func TestReplayNotesIgnoredLoginsOnce(t *testing.T) {
	log := parityLog{at: time.Now().UTC()}
	log.rejects("198.18.0.1", 60, "550 5.1.1 <TO>: Recipient address rejected: User unknown")
	path := newTestHost(t).writeFile("log", log.encode(logForms["Docker"]))

	stderr := replayFiles(t, path).stderr
	if !strings.Contains(stderr, "line 3: ignoring Dovecot's logins") || strings.Count(stderr, "ignoring") != 1 {
		t.Errorf("replay printed the notes %q, want one about the login in line 3", stderr)
	}
}

func TestReplayPrintsResultDespiteDamagedFile(t *testing.T) {
	h := newTestHost(t)
	h.dictionaryAttack("198.18.0.1", 30)
	log := h.writeLog()
	config := h.writeFile("other.yaml", "block: {threshold: 10000}\n")
	bans := h.writeFile("fail2ban.log", "")

	archive, err := os.ReadFile(writeRotatedLogs(t)[2])
	if err != nil {
		t.Fatal(err)
	}

	// The archive is cut off in its header, or shortly before its end.
	for _, size := range []int{4, len(archive) - 10} {
		damaged := h.writeFile("mail.log.1.gz", string(archive[:size]))
		for _, flags := range [][]string{nil, {"--against", config}, {"--against", bans}} {
			result := replayFiles(t, append(flags, log, damaged)...)
			result.wantExit(t, failureExitCode)
			wantText(t, result.stdout, "198.18.0.1")
			wantText(t, result.stderr, "incomplete: cannot read "+damaged)
		}
	}
}

func TestReplayPrintsNoResultIfFileIsMissing(t *testing.T) {
	h := newTestHost(t)
	h.dictionaryAttack("198.18.0.1", 30)
	log := h.writeLog()

	result := replayFiles(t, log, log+".missing")

	result.wantExit(t, failureExitCode)
	if result.stdout != "" {
		t.Errorf("replay of a missing file printed %q, want no result", result.stdout)
	}
}
