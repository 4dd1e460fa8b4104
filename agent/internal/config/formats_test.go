package config

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/mxshield/mxshield/agent/internal/parse/format"
)

const gatewayFormat = "read /var/log/gateway.log\nauth_failure {time} login failed for {login} from {ip}\n2026-03-02 10:00:00 login failed for anna from 192.0.2.1\n\t= auth_failure 192.0.2.1\n"

// Formats are read from the directory next to the config file, in any common encoding. Leftovers of editors and package
// managers are ignored.
func TestReadLoadsFormatsDirectory(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) {
		t.Helper()
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("conf.yaml", "dry_run: true\n")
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
	if got := names(); got != "" {
		t.Errorf("without a formats directory: %s", got)
	}
	if err := os.Mkdir(filepath.Join(dir, "formats"), 0o700); err != nil {
		t.Fatal(err)
	}
	wide := []byte("\xff\xfe")
	for _, u := range utf16.Encode([]rune(strings.ReplaceAll(gatewayFormat, "\n", "\r\n"))) {
		wide = append(wide, byte(u), byte(u>>8))
	}
	write("formats/a", gatewayFormat)
	write("formats/b.txt", "\ufeff"+strings.ReplaceAll(gatewayFormat, "\n", "\r\n"))
	write("formats/c.conf", string(wide))
	write("formats/d", strings.ReplaceAll(gatewayFormat, "\n", "\r"))
	for _, left := range []string{"a~", ".a.swp", "a.dpkg-old", "a.rpmsave", "#a#", "a.bak"} {
		write("formats/"+left, "no format")
	}
	if got := names(); got != "a b c d" {
		t.Errorf("got %s", got)
	}
	write("formats/maddy", gatewayFormat) // overrides the embedded format
	if c, err := Read(filepath.Join(dir, "conf.yaml"), true); err != nil || len(c.Logs.Formats.Formats) != len(shippedFormats().Formats)+4 {
		t.Errorf("%v", err)
	}
	write("formats/e", gatewayFormat+"auth_fail {time} {ip}\n")
	write("formats/f", gatewayFormat+"\xff\n")
	got := names()
	for _, want := range []string{"formats/e, line 5: unknown event kind \"auth_fail\"", "formats/f, line 5: this line is neither a pattern nor a sample"} {
		if !strings.Contains(got, want) {
			t.Errorf("%s\ndoes not contain %s", got, want)
		}
	}
	write("conf.yaml", "formats: "+dir+"/none\n")
	if got := names(); !strings.Contains(got, "none: no such file or directory") {
		t.Errorf("missing directory: %s", got)
	}
	write("conf.yaml", "formats: none\n")
	if got := names(); !strings.Contains(got, "is not an absolute path") {
		t.Errorf("relative path: %s", got)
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
