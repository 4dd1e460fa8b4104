package hint

import (
	"go/scanner"
	"go/token"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// The image sets MXSHIELD_CONTAINER to the container's name, and Podman sets the variable "container".
func TestHintNamesContainerRuntime(t *testing.T) {
	err := New("run `systemctl restart mxshield-agent`", "failed")
	for _, tt := range []struct{ name, runtime, want string }{
		{"", "", "run `systemctl restart mxshield-agent`"},
		{"", "podman", "run `systemctl restart mxshield-agent`"}, // the package, in a container with systemd
		{"mxshield", "", "run `docker restart mxshield`"},
		{"shield", "podman", "run `podman restart shield`"},
	} {
		t.Setenv("MXSHIELD_CONTAINER", tt.name)
		t.Setenv("container", tt.runtime)

		if got := Of(err); got != tt.want {
			t.Errorf("name %q, runtime %q: Of(err) = %q, want %q", tt.name, tt.runtime, got, tt.want)
		}
	}
}

// programStrings returns the string literals in the sources of both programs.
func programStrings(t *testing.T) (literals []string) {
	t.Helper()
	scanFile := func(path string, _ fs.DirEntry, err error) error {
		if err != nil || filepath.Ext(path) != ".go" {
			return err
		}
		if strings.HasSuffix(path, "_test.go") || strings.HasSuffix(path, "hint/container.go") {
			return nil
		}

		src, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		literals = append(literals, stringLiterals(path, src)...)
		return nil
	}

	for _, dir := range []string{"agent", "bpf", "ctl", "gossip"} {
		if err := filepath.WalkDir(filepath.Join("../../..", dir), scanFile); err != nil {
			t.Fatal(err)
		}
	}
	return literals
}

// stringLiterals returns the string literals in Go source. It joins those that are concatenated with a plus sign, as
// the parts of a long message are.
func stringLiterals(path string, src []byte) (literals []string) {
	var s scanner.Scanner
	s.Init(token.NewFileSet().AddFile(path, -1, len(src)), src, nil, 0)

	var previous, beforePrevious token.Token
	for {
		_, kind, text := s.Scan()
		switch {
		case kind == token.EOF:
			return literals
		case kind == token.STRING && previous == token.ADD && beforePrevious == token.STRING:
			literals[len(literals)-1] += text[1 : len(text)-1]
		case kind == token.STRING:
			literals = append(literals, text[1:len(text)-1])
		}
		beforePrevious, previous = previous, kind
	}
}

// Adapt rewrites advice about systemd with the table containerAdvice. The table must cover each such message of the
// programs, and have no unused row.
func TestContainerAdviceMatchesMessages(t *testing.T) {
	t.Setenv("MXSHIELD_CONTAINER", "mxshield")
	systemdCommand := regexp.MustCompile(`systemctl \w|journalctl -u`)
	notInImage := regexp.MustCompile(`ProtectHome=|mxshield-hook@|LogRateLimit`) // these are about the host's units

	messages := programStrings(t)
	for _, message := range messages {
		adapted := Adapt(message)
		if systemdCommand.MatchString(adapted) && !notInImage.MatchString(adapted) {
			t.Errorf("containerAdvice has no replacement for the command in %q", adapted)
		}
		if again := Adapt(adapted); again != adapted {
			t.Errorf("adapting twice gives %q, want %q", again, adapted)
		}
	}

	for _, advice := range containerAdvice {
		isUsed := slices.ContainsFunc(messages, func(m string) bool { return strings.Contains(m, advice.onHost) })
		if !isUsed {
			t.Errorf("no message contains %q; update containerAdvice", advice.onHost)
		}
	}
}
