//go:build linux

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// An allowlistHost runs the script postfix-allowlist with a private /etc.
type allowlistHost struct {
	t     *testing.T
	etc   string   // replaces /etc
	bin   string   // comes first in PATH
	env   []string // additional variables
	setup string   // shell commands that run in the mount namespace before the script
}

// newAllowlistHost returns a host whose /etc has only the given directories. Its postfix command records reloads.
func newAllowlistHost(t *testing.T, dirs ...string) *allowlistHost {
	t.Helper()
	testenv.Require(t, testenv.Kernel)

	h := &allowlistHost{t: t, etc: t.TempDir(), bin: t.TempDir()}
	for _, dir := range dirs {
		mustSucceed(t, os.Mkdir(filepath.Join(h.etc, dir), 0o755))
	}
	h.writeCommand("postfix", `[ "$1" != reload ] || echo reload >>"$0.log"`)
	mustSucceed(t, os.WriteFile(filepath.Join(h.bin, "postfix.log"), nil, 0o644))
	return h
}

// writeCommand installs a shell script as a command. Another process writes the file, because a child of a parallel
// test could inherit its descriptor from this one, and running it would then fail with ETXTBSY.
func (h *allowlistHost) writeCommand(name, script string) {
	h.t.Helper()
	const write = `printf '#!/bin/sh\n%s\n' "$1" >"$0"; chmod 755 "$0"`
	mustSucceed(h.t, exec.Command("sh", "-ec", write, filepath.Join(h.bin, name), script).Run())
}

// setAllowlist installs an mxshieldctl that prints listing for `allow list`, and plain for `allow list --plain`.
func (h *allowlistHost) setAllowlist(listing, plain string) {
	h.t.Helper()
	h.env = []string{"LISTING=" + listing, "PLAIN=" + plain}
	h.writeCommand("mxshieldctl", `if [ "$3" = --plain ]; then printf %s "$PLAIN"; else printf %s "$LISTING"; fi`)
}

func (h *allowlistHost) run() (output string, err error) {
	script := "mount --bind \"$0\" /etc\numask 077\n" + h.setup + "\nexec ../package/hooks/postfix-allowlist"
	cmd := exec.Command("unshare", "--mount", "sh", "-ec", script, h.etc)
	cmd.Env = append([]string{"PATH=" + h.bin + ":" + os.Getenv("PATH")}, h.env...)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func (h *allowlistHost) mustRun() {
	h.t.Helper()
	if out, err := h.run(); err != nil {
		h.t.Fatalf("postfix-allowlist: %v\n%s", err, out)
	}
}

// tables returns the contents of all files by their paths in /etc, and checks their modes.
func (h *allowlistHost) tables() map[string]string {
	h.t.Helper()
	paths, err := filepath.Glob(filepath.Join(h.etc, "*", "*"))
	mustSucceed(h.t, err)

	tables := map[string]string{}
	for _, path := range paths {
		info, err := os.Stat(path)
		mustSucceed(h.t, err)
		if info.Mode() != 0o644 {
			h.t.Errorf("%s has the mode %v, want 0644", path, info.Mode())
		}
		tables[strings.TrimPrefix(path, h.etc+"/")] = readFile(h.t, path)
	}
	return tables
}

func (h *allowlistHost) expectTables(want map[string]string) {
	h.t.Helper()
	if diff := cmp.Diff(want, h.tables()); diff != "" {
		h.t.Errorf("tables mismatch (-want +got):\n%s", diff)
	}
}

func (h *allowlistHost) expectReloads(want int) {
	h.t.Helper()
	if got := strings.Count(readFile(h.t, filepath.Join(h.bin, "postfix.log")), "reload"); got != want {
		h.t.Errorf("Postfix was reloaded %d times, want %d", got, want)
	}
}

const sampleAllowListing = `PREFIX               SINCE  UNTIL  USED  BY    NODE    REASON
192.0.2.7            -      never  100   root  mx1     "192.0.2.8"
2001:db8::/64        -      never  0     root  mx1
spf:partner.example  -      never  0     root  mx1     2 ranges resolved
domain:news.example  -      never  0     root  mx1     0 IP addresses verified
overridden: 192.0.2.9
exception: 192.0.2.10
192.0.2.7 has prevented 100 blocks; if it is no longer needed, run: mxshieldctl allow remove 192.0.2.7
`

const samplePlainAllowlist = `192.0.2.7/32
198.51.100.0/24
2001:db8::/64
::ffff:0.0.0.0/96
domain:198.18
domain:mail-1.163.example
domain:news.example
`

const sampleEximTable = `192.0.2.7/32
198.51.100.0/24
2001:db8::/64
^(.*\.)?mail-1\.163\.example$
^(.*\.)?news\.example$
`

func TestAllowlistScriptWritesTables(t *testing.T) {
	t.Parallel()
	h := newAllowlistHost(t, "postfix", "exim4", "exim")

	// An empty allowlist also needs tables, because the mail servers defer mail without them.
	h.setAllowlist("the allowlist has only built-in entries; use --all to list them\n", "")
	h.mustRun()
	h.expectTables(map[string]string{
		"postfix/mxshield-allow.cidr":     "",
		"postfix/mxshield-allow-all.cidr": "",
		"postfix/mxshield-allow.names":    "",
		"exim4/mxshield-allow":            "",
		"exim/mxshield-allow":             "",
	})
	h.expectReloads(1)

	h.setAllowlist(sampleAllowListing, samplePlainAllowlist)
	h.mustRun()
	want := map[string]string{
		"postfix/mxshield-allow.cidr":     "192.0.2.7 permit\n2001:db8::/64 permit\n",
		"postfix/mxshield-allow-all.cidr": "192.0.2.7/32 permit\n198.51.100.0/24 permit\n2001:db8::/64 permit\n",
		"postfix/mxshield-allow.names": "mail-1.163.example permit_auth_destination\n" +
			".mail-1.163.example permit_auth_destination\n" +
			"news.example permit_auth_destination\n" +
			".news.example permit_auth_destination\n",
		"exim4/mxshield-allow": sampleEximTable,
		"exim/mxshield-allow":  sampleEximTable,
	}
	h.expectTables(want)
	h.expectReloads(2)

	// Only a change of its own tables reloads Postfix.
	mustSucceed(t, os.Remove(filepath.Join(h.etc, "exim4/mxshield-allow")))
	h.mustRun()
	h.expectTables(want)
	h.expectReloads(2)
}

func TestAllowlistScriptWorksWithoutPostfix(t *testing.T) {
	t.Parallel()
	h := newAllowlistHost(t, "exim")
	h.setAllowlist(sampleAllowListing, samplePlainAllowlist)
	h.mustRun()
	h.expectTables(map[string]string{"exim/mxshield-allow": sampleEximTable})
	h.expectReloads(0)
}

func TestAllowlistScriptChangesNothingIfItFails(t *testing.T) {
	t.Parallel()
	const printEntry = "echo 203.0.113.0/24"
	for _, tt := range []struct {
		name        string
		mxshieldctl string
		setup       string
	}{
		{name: "the listing fails", mxshieldctl: printEntry + `; [ "$3" = --plain ]`},
		{name: "the plain list fails", mxshieldctl: printEntry + `; [ "$3" != --plain ]`},
		{
			name:        "the agent is down during the listing",
			mxshieldctl: printEntry + "; echo 'note: entries from the config cannot be listed without the agent' >&2",
		},
		{
			name:        "the last directory is read-only",
			mxshieldctl: printEntry,
			setup:       "mount --bind -o ro /etc/exim4 /etc/exim4",
		},
		{
			name:        "the last directory is full",
			mxshieldctl: printEntry,
			setup:       "mount -t tmpfs -o nr_blocks=1 tmpfs /etc/exim4; echo >/etc/exim4/other",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newAllowlistHost(t, "postfix", "exim4")
			h.setAllowlist(sampleAllowListing, samplePlainAllowlist)
			h.mustRun()
			before := h.tables()

			h.writeCommand("mxshieldctl", tt.mxshieldctl)
			h.setup = tt.setup
			out, err := h.run()
			if err == nil {
				t.Error("the script succeeded, want a failure")
			}
			expectContains(t, "the output", out, "every table is unchanged")
			h.expectTables(before)
			h.expectReloads(1)
		})
	}
}
