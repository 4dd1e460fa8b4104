package replay

import (
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/cmdline"
)

// These are the exit codes of mxshield-agent for errors.
const (
	failureExitCode    = 1
	usageExitCode      = 2
	permissionExitCode = 4
)

// runProgram runs the replay command as mxshield-agent does, and returns the exit code.
func runProgram(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	onUsage := func(_ *cli.Context, err error, _ bool) error { return cmdline.UsageError{Err: err} }
	app := &cli.App{
		Flags:          []cli.Flag{&cli.StringFlag{Name: "config", Value: config.DefaultPath}},
		Commands:       []*cli.Command{Command(stdout, stderr, onUsage)},
		OnUsageError:   onUsage,
		Writer:         stdout,
		ErrWriter:      stderr,
		ExitErrHandler: func(*cli.Context, error) {},
	}

	err := app.RunContext(ctx, RewriteArgs(args))
	if err == nil {
		return 0
	}

	control.PrintError(stderr, err)
	var usage cmdline.UsageError
	var conf *config.Error
	switch {
	case errors.As(err, &usage), errors.As(err, &conf):
		return usageExitCode
	case errors.Is(err, os.ErrPermission):
		return permissionExitCode
	}
	return failureExitCode
}

// A commandResult is the outcome of the replay command.
type commandResult struct {
	stdout, stderr string
	code           int
}

// runWithConfig runs the replay command with a config file and further arguments.
func runWithConfig(ctx context.Context, configPath string, args ...string) commandResult {
	var stdout, stderr bytes.Buffer
	args = append([]string{"mxshield-agent", "--config", configPath, "replay"}, args...)
	code := runProgram(ctx, args, &stdout, &stderr)
	return commandResult{stdout.String(), stderr.String(), code}
}

// wantExit ends the test unless the command has exited with the given code.
func (r commandResult) wantExit(t testing.TB, code int) {
	t.Helper()
	if r.code != code {
		t.Fatalf("replay exited with %d, want %d; stdout:\n%s\nstderr:\n%s", r.code, code, r.stdout, r.stderr)
	}
}

// wantText checks that an output of replay contains all parts.
func wantText(t testing.TB, output string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(output, part) {
			t.Errorf("replay printed\n%s\nwant it to contain %q", output, part)
		}
	}
}

// wantNoText checks that an output of replay does not contain part.
func wantNoText(t testing.TB, output, part string) {
	t.Helper()
	if strings.Contains(output, part) {
		t.Errorf("replay printed\n%s\nwant it not to contain %q", output, part)
	}
}

// writeTempFile writes a file in a new temporary directory and returns its path.
func writeTempFile(t testing.TB, name, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	writeFile(t, path, text)
	return path
}

// writeFile writes a file. It is executable, because some tests write scripts.
func writeFile(t testing.TB, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}

func setModTime(t testing.TB, path string, at time.Time) {
	t.Helper()
	if err := os.Chtimes(path, at, at); err != nil {
		t.Fatal(err)
	}
}

// joinLines returns lines as the content of a file.
func joinLines(lines []string) string { return strings.Join(lines, "\n") + "\n" }

// gzipped returns text in gzip format.
func gzipped(t testing.TB, text string) string {
	t.Helper()
	var b strings.Builder
	w := gzip.NewWriter(&b)
	if _, err := io.WriteString(w, text); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

// unknownRecipientLine returns the message, without a syslog header, with which Postfix rejects an unknown recipient.
func unknownRecipientLine(client, localPart string) string {
	return fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <%s@example.org>: "+
		"Recipient address rejected: User unknown in virtual mailbox table; "+
		"from=<s@example.net> to=<%[2]s@example.org> proto=ESMTP helo=<h>", client, localPart)
}
