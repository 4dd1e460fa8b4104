package config

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/parse/format"
)

const gatewayFormat = `read /var/log/gateway.log
auth_failure {time} login failed for {login} from {ip}
2026-03-02 10:00:00 login failed for anna from 192.0.2.1
	= auth_failure 192.0.2.1
`

// A configDir is a directory with a config file named conf.yaml.
type configDir struct {
	t    *testing.T
	path string
}

func newConfigDir(t *testing.T, config string) configDir {
	t.Helper()
	dir := configDir{t: t, path: t.TempDir()}
	writeTestFile(t, filepath.Join(dir.path, "conf.yaml"), config)
	return dir
}

// writeFormat writes a file in the formats directory, which it creates if necessary.
func (d configDir) writeFormat(name, text string) {
	d.t.Helper()
	formats := filepath.Join(d.path, "formats")
	if err := os.MkdirAll(formats, 0o700); err != nil {
		d.t.Fatal(err)
	}
	writeTestFile(d.t, filepath.Join(formats, name), text)
}

func (d configDir) read() (*Config, error) {
	return Read(filepath.Join(d.path, "conf.yaml"), explicitPath)
}

func (d configDir) mustReadFormats() []*format.Format {
	d.t.Helper()
	cfg, err := d.read()
	if err != nil {
		d.t.Fatalf("Read: %v", err)
	}
	return cfg.Logs.Formats.Formats
}

// wantCustomFormats checks the names of the formats that are not embedded in the agent.
func (d configDir) wantCustomFormats(want ...string) {
	d.t.Helper()
	var got []string
	for _, f := range d.mustReadFormats() {
		if !f.Shipped {
			got = append(got, f.Name)
		}
	}
	if !slices.Equal(got, want) {
		d.t.Errorf("custom formats = %q, want %q", got, want)
	}
}

func (d configDir) wantReadError(wantText string) {
	d.t.Helper()
	_, err := d.read()
	if err == nil || !strings.Contains(err.Error(), wantText) {
		d.t.Errorf("Read = %v, want an error that contains %q", err, wantText)
	}
}

// Formats are read from the directory next to the config file, in any common encoding. Leftovers of editors and package
// managers are ignored.
func TestReadLoadsFormatsDirectory(t *testing.T) {
	dir := newConfigDir(t, "dry_run: true\n")
	dir.wantCustomFormats() // the directory need not exist

	withCRLF := strings.ReplaceAll(gatewayFormat, "\n", "\r\n")
	dir.writeFormat("a", gatewayFormat)
	dir.writeFormat("b.txt", "\ufeff"+withCRLF)
	dir.writeFormat("c.conf", string(encodeUTF16(binary.LittleEndian, withCRLF)))
	dir.writeFormat("d", strings.ReplaceAll(gatewayFormat, "\n", "\r"))
	for _, leftover := range []string{"a~", ".a.swp", "a.dpkg-old", "a.rpmsave", "#a#", "a.bak"} {
		dir.writeFormat(leftover, "no format")
	}

	dir.wantCustomFormats("a", "b", "c", "d")
}

func TestFormatFileOverridesEmbeddedFormat(t *testing.T) {
	dir := newConfigDir(t, "dry_run: true\n")
	dir.writeFormat("gateway", gatewayFormat) // adds a format
	dir.writeFormat("maddy", gatewayFormat)   // replaces one

	if got, want := len(dir.mustReadFormats()), len(shippedFormats().Formats)+1; got != want {
		t.Errorf("there are %d formats, want %d", got, want)
	}
}

func TestErrorsOfAllFormatFilesAreReported(t *testing.T) {
	dir := newConfigDir(t, "dry_run: true\n")
	dir.writeFormat("e", gatewayFormat+"auth_fail {time} {ip}\n")
	dir.writeFormat("f", gatewayFormat+"\xff\n")

	dir.wantReadError(`formats/e, line 5: unknown event kind "auth_fail"`)
	dir.wantReadError("formats/f, line 5: this line is neither a pattern nor a sample")
}

func TestConfiguredFormatsDirectoryMustExist(t *testing.T) {
	missing := filepath.Join(t.TempDir(), "none")
	newConfigDir(t, "formats: "+missing+"\n").wantReadError("none: no such file or directory")
}

func TestConfiguredFormatsDirectoryMustBeAbsolute(t *testing.T) {
	newConfigDir(t, "formats: none\n").wantReadError("is not an absolute path")
}

// Some formats are shipped, but apply only once the operator has copied them to the formats directory.
func TestOptInFormatAppliesOnlyIfCopied(t *testing.T) {
	for _, name := range []string{"haraka", "roundcube", "sogo"} {
		isNamed := func(f *format.Format) bool { return f.Name == name }
		dir := t.TempDir()
		writeTestFile(t, filepath.Join(dir, name), format.Shipped()[name])

		if slices.ContainsFunc(Default().Logs.Formats.Formats, isNamed) {
			t.Errorf("%s applies by default", name)
		}
		set, err := readFormats(dir, explicitPath)
		if err != nil {
			t.Fatalf("readFormats with a copy of %s: %v", name, err)
		}
		if !slices.ContainsFunc(set.Formats, isNamed) {
			t.Errorf("%s does not apply after it was copied", name)
		}
	}
}
