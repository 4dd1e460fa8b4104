package config

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

const gatewayFormat = `read /var/log/gateway.log
auth_failure {time} login failed for {login} from {ip}
2026-03-02 10:00:00 login failed for anna from 192.0.2.1
	= auth_failure 192.0.2.1
`

// Formats are read from the directory next to the config file, in any common encoding. Leftovers of editors and package
// managers are ignored.
func TestReadLoadsFormatsDirectory(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		writeTestFile(t, filepath.Join(dir, name), text)
	}
	// names returns the names of the formats that are not embedded, or the text of the error.
	names := func() string {
		t.Helper()
		c, err := Read(filepath.Join(dir, "conf.yaml"), true)
		if err != nil {
			return err.Error()
		}

		var list []string
		for _, f := range c.Logs.Formats.Formats {
			if !f.Shipped {
				list = append(list, f.Name)
			}
		}
		return strings.Join(list, " ")
	}

	write("conf.yaml", "dry_run: true\n")
	if got := names(); got != "" {
		t.Errorf("formats without a directory = %q, want none", got)
	}

	// Add four valid files and some leftovers.
	if err := os.Mkdir(filepath.Join(dir, "formats"), 0o700); err != nil {
		t.Fatal(err)
	}
	wide := encodeUTF16(binary.LittleEndian, strings.ReplaceAll(gatewayFormat, "\n", "\r\n"))
	write("formats/a", gatewayFormat)
	write("formats/b.txt", "\ufeff"+strings.ReplaceAll(gatewayFormat, "\n", "\r\n"))
	write("formats/c.conf", string(wide))
	write("formats/d", strings.ReplaceAll(gatewayFormat, "\n", "\r"))
	for _, left := range []string{"a~", ".a.swp", "a.dpkg-old", "a.rpmsave", "#a#", "a.bak"} {
		write("formats/"+left, "no format")
	}
	if got := names(); got != "a b c d" {
		t.Errorf("formats = %q, want a b c d", got)
	}

	// A file overrides the embedded format of the same name.
	write("formats/maddy", gatewayFormat)
	cfg, err := Read(filepath.Join(dir, "conf.yaml"), true)
	if err != nil {
		t.Fatalf("Read with a file named maddy: %v", err)
	}
	if got, want := len(cfg.Logs.Formats.Formats), len(shippedFormats().Formats)+4; got != want {
		t.Errorf("with a file named maddy, there are %d formats, want %d", got, want)
	}

	// The errors of all files are reported together.
	write("formats/e", gatewayFormat+"auth_fail {time} {ip}\n")
	write("formats/f", gatewayFormat+"\xff\n")
	got := names()
	for _, want := range []string{
		`formats/e, line 5: unknown event kind "auth_fail"`,
		"formats/f, line 5: this line is neither a pattern nor a sample",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("Read with invalid formats = %q, want an error that contains %q", got, want)
		}
	}

	// A directory that the config names must exist, and must have an absolute path.
	write("conf.yaml", "formats: "+dir+"/none\n")
	if got := names(); !strings.Contains(got, "none: no such file or directory") {
		t.Errorf("Read with a missing directory = %q, want an error that says so", got)
	}
	write("conf.yaml", "formats: none\n")
	if got := names(); !strings.Contains(got, "is not an absolute path") {
		t.Errorf("Read with a relative path = %q, want an error that says so", got)
	}
}

func TestOptInFormatAppliesOnlyIfCopied(t *testing.T) {
	for _, name := range []string{"haraka", "roundcube", "sogo"} {
		isNamed := func(f *format.Format) bool { return f.Name == name }
		dir := t.TempDir()
		writeTestFile(t, filepath.Join(dir, name), format.Shipped()[name])

		if slices.ContainsFunc(Default().Logs.Formats.Formats, isNamed) {
			t.Errorf("%s applies by default", name)
		}
		if set, err := readFormats(dir, true); err != nil || !slices.ContainsFunc(set.Formats, isNamed) {
			t.Errorf("%s does not apply after it was copied: %v", name, err)
		}
	}
}
