package replay

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

const samplePath = "scripts/demo/sample.log"

// readRepositoryFile returns the content of a file whose path is relative to the repository root.
func readRepositoryFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile("../../" + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestSampleOutputMatchesREADME(t *testing.T) {
	const command = "bin/mxshield-agent " + sampleArgs + " " + samplePath
	_, example, ok := strings.Cut(readRepositoryFile(t, "README.md"), "$ "+command+"\n")
	if !ok {
		t.Fatalf("the README lacks the command %q", command)
	}
	want, _, _ := strings.Cut(example, "...\n")

	for name, postconf := range map[string]string{
		"without Postfix": "",
		"with Postfix":    `case "$*" in *mynetworks) echo 127.0.0.0/8;; *) echo other.example;; esac`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Chdir("../..")
			bin := t.TempDir()
			t.Setenv("PATH", bin)
			if postconf != "" {
				writeFile(t, filepath.Join(bin, "postconf"), "#!/bin/sh\n"+postconf+"\n")
			}

			var output strings.Builder
			if code := runProgram(t.Context(), strings.Fields(command), &output, &output); code != 0 {
				t.Fatalf("replay exited with %d, want 0:\n%s", code, &output)
			}
			if table, _, _ := strings.Cut(output.String(), "note: "); table != want {
				t.Errorf("replay printed\n%s\nwant the README's table:\n%s", &output, want)
			}
		})
	}
}

func TestSampleTimestampsHaveYearAndNoZone(t *testing.T) {
	want := regexp.MustCompile(`^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d mx1 `)
	for line := range strings.Lines(readRepositoryFile(t, samplePath)) {
		if !want.MatchString(line) {
			t.Errorf("the sample has the line %q, want a match of %s", line, want)
		}
	}
}

// The newsletter is an example only if its stale addresses alone would get it blocked.
func TestSampleNewsletterIsBlockedWithoutItsAcceptedMail(t *testing.T) {
	t.Setenv("PATH", "")
	sample := readRepositoryFile(t, samplePath)
	rejections := regexp.MustCompile(`.*reject: RCPT from news\..*`).FindAllString(sample, -1)
	if len(rejections) != 12 {
		t.Errorf("the newsletter has %d stale addresses, want 12 as in the README", len(rejections))
	}
	log := regexp.MustCompile(`\w+: reject:`).ReplaceAllString(joinLines(rejections), "NOQUEUE: reject:")

	result := runWithConfig(t.Context(), os.DevNull, "--no-dns", writeTempFile(t, "mail.log", log))

	wantText(t, result.stdout, "would have blocked 1 IP address")
}

func TestFindSample(t *testing.T) {
	for programDir, sample := range map[string]string{
		"usr/sbin": "usr/share/mxshield/sample.log",
		"bin":      samplePath,
		"tarball":  "tarball/sample.log",
	} {
		root := t.TempDir()
		want := filepath.Join(root, sample)
		if err := os.MkdirAll(filepath.Dir(want), 0o700); err != nil {
			t.Fatal(err)
		}
		writeFile(t, want, "")

		if got, ok := findSample(filepath.Join(root, programDir)); !ok || got != want {
			t.Errorf("findSample(%s) = %q, %t, want %q", programDir, got, ok, want)
		}
	}
}
