package commands

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// importError returns the error from importing text.
func importError(text string) error {
	const skipKnown = false
	_, _, err := readExport(strings.NewReader(text), skipKnown)
	return err
}

func TestImportErrorsDescribeTheFile(t *testing.T) {
	// Each invalid entry follows a valid one, which has a byte order mark and a Windows line end.
	const valid = "\ufeff" + `{"kind":"block","prefix":"192.0.2.7/32"}` + "\r\n"
	const automatic = `{"kind":"block","prefix":"192.0.2.7/32","cause":"dnsbl",`
	for text, want := range map[string]string{
		`[{"ip":"192.0.2.7"}]`:                  "found a JSON array, but an export has one JSON object per line",
		`{"kind":"block","prefix":7}`:           `field "prefix" must be a string`,
		`{"kind":"block","prefix":"192.0.2.7"}`: `field "prefix" must be in CIDR notation, such as "192.0.2.7/32"`,
		`{"kind":"block"}`:                      `field "prefix" must be in CIDR notation, such as "192.0.2.7/32"`,
		`{"kind":"block","until":"May"}`:        `"May" is not a time in RFC 3339 format`,
		`{"kind":"block","until":5}`:            `fields "since" and "until" must be strings`,
		`{"ip":"192.0.2.7"}`:                    "not a block or an allowlist entry",

		automatic + `"summary":"#"}`:             `field "summary" must be in base64`,
		automatic + `"summary":"AQ==","list":7}`: "a block cannot have both list and summary",
		automatic + `"list":65536}`:              `field "list" must be a whole number from 0 to 65535`,
		automatic + `"hits":-1}`:                 `field "hits" must be a whole number from 0 to 4294967295`,
		automatic + `"scope":"submission"}`:      "scope applies only to blocks, and must be mx or all",
		automatic + `"name":"spf:example.org"}`:  "name applies only to an allowlist entry without a prefix",
		`{"kind":"allow","name":"example.org"}`:  `name "example.org" must be spf:NAME, domain:NAME or host:NAME`,

		automatic + `"summary":"` + strings.Repeat("A", 44) + `"}`: "summary is too long (maximum 32 bytes)",
	} {
		want = "entry 2: " + want
		err := importError(valid + text)
		if err == nil || err.Error() != want {
			t.Errorf("importing %s returned %v, want %s", text, err, want)
		}
	}
}

func TestImportTakesAllowlistBeyondLimitOfBlocks(t *testing.T) {
	var text bytes.Buffer
	addr := netip.MustParseAddr("198.18.0.0")
	for range block.MaxManual + 1 {
		fmt.Fprintf(&text, `{"kind":"block","prefix":"%s/32","reason":"ticket 4711"}`+"\n", addr)
		addr = addr.Next()
	}
	text.WriteString(`{"kind":"allow","prefix":"192.0.2.7/32"}`)
	path := writeExport(t, text.String())
	socket := serveAgentWithBlocks(t, 0)

	result := runCtl(t, "--socket", socket, "import", path)

	if result.code == 0 {
		t.Error("import exited with 0, want a failure")
	}
	wantContains(t, "import", result.stdout+result.stderr,
		"100001 prefixes imported", "the limit is 100000", "1 prefix rejected")
	wantContains(t, "allow list", mustRunCtl(t, "--socket", socket, "allow", "list"), "192.0.2.7")
	wantContains(t, "why", mustRunCtl(t, "--socket", socket, "why", "198.18.0.0"), "ticket 4711")
}

func TestImportRejectsOverlongEntry(t *testing.T) {
	text := `{"kind":"block","reason":"` + strings.Repeat("x", 2<<20)

	err := importError(text)

	const want = "entry 1: a JSON value is larger than the limit of 1 MB"
	if err == nil || err.Error() != want {
		t.Errorf("importing a string of 2 MB returned %v, want %s", err, want)
	}
}

func TestImportedExportBlocksTheSameClients(t *testing.T) {
	// Each prefix contains the next one. Each client is in one more of them than the previous client.
	prefixes := []string{"198.18.0.0/24", "198.18.0.0/26", "198.18.0.0/28", "198.18.0.1"}
	clients := []string{"198.18.0.200", "198.18.0.50", "198.18.0.10", "198.18.0.1"}

	// A history holds indexes of prefixes, which are blocked and unblocked in turn.
	for _, history := range [][]int{{0, 1, 2, 3}, {0, 2, 2}, {0, 3, 1}} {
		from, to := serveAgentWithBlocks(t, 0), serveAgentWithBlocks(t, 0)
		for step, i := range history {
			if step%2 == 0 {
				mustRunCtl(t, "--socket", from, "block", "--yes", "--for", "forever", prefixes[i])
			} else {
				mustRunCtl(t, "--socket", from, "unblock", "--yes", "--hold", "0s", prefixes[i])
			}
		}

		exported := mustRunCtl(t, "--socket", from, "export")
		for range 2 { // the second import finds the blocks of the first
			mustRunCtl(t, "--socket", to, "import", writeExport(t, exported))

			for _, client := range clients {
				want := runCtl(t, "--socket", from, "why", "--exit-code", client).code
				if got := runCtl(t, "--socket", to, "why", "--exit-code", client).code; got != want {
					t.Errorf("%v: why %s exits with %d, want %d after importing\n%s",
						history, client, got, want, exported)
				}
			}
		}
	}
}

func TestImportKeepsManualBlocks(t *testing.T) {
	line := func(kind, prefix, more string) string {
		return fmt.Sprintf(`{"kind":%q,"prefix":%q%s}`, kind, prefix, more)
	}
	const own, inner, outer = "198.18.0.0/28", "198.18.0.1/32", "198.18.0.0/24"
	const until, mx = `,"until":"2100-01-01T00:00:00Z"`, `,"scope":"mx"`

	for name, tt := range map[string]struct {
		file      string
		conflicts bool
	}{
		"unblock":            {line("clear", own, until), true},
		"narrower unblock":   {line("clear", inner, until), true},
		"wider unblock":      {line("block", "198.18.0.0/16", "") + line("clear", outer, until), true},
		"allow":              {line("allow", own, ""), true},
		"narrower allow":     {line("allow", inner, ""), true},
		"wider allow":        {line("allow", outer, ""), false},
		"shorter block":      {line("block", own, until), true},
		"fewer ports":        {line("block", own, mx), true},
		"fewer ports inside": {line("block", inner, mx), false},
		"equal block":        {line("block", own, `,"reason":"other"`), false},
	} {
		t.Run(name, func(t *testing.T) {
			socket := serveAgentWithBlocks(t, 0)
			mustRunCtl(t, "--socket", socket, "block", "--yes", "--for", "forever", "--reason", "ticket 4711", own)

			result := runCtl(t, "--socket", socket, "import", writeExport(t, tt.file))

			if result.code != 0 {
				t.Fatalf("import exited with %d, want 0: %s", result.code, result.stderr)
			}
			if got := strings.Contains(result.stderr, own); got != tt.conflicts {
				t.Errorf("import names the block: %t, want %t: %s", got, tt.conflicts, result.stderr)
			}

			var why control.Why
			text := mustRunCtl(t, "--socket", socket, "why", "-o", "json", inner)
			if err := json.Unmarshal([]byte(text), &why); err != nil {
				t.Fatal(err)
			}
			d := why.Decision
			if !d.Drop || d.Scope != block.ScopeAll || !d.Until.IsZero() || d.By.Reason != "ticket 4711" {
				t.Errorf("why = %s, want the permanent block of all ports with its reason", text)
			}
			if code := runCtl(t, "--socket", socket, "why", "--exit-code", "198.18.0.16").code; code != 0 {
				t.Errorf("why exits with %d for the address after the block, want 0", code)
			}
		})
	}
}

func TestImportKeepsManualBlockBehindNAT64(t *testing.T) {
	for _, client := range []string{"64:ff9b::198.18.0.1", "64:ff9b:1:5::198.18.0.1"} {
		socket := serveAgentWithBlocks(t, 0)
		mustRunCtl(t, "--socket", socket, "block", "--for", "forever", client)
		mustRunCtl(t, "--socket", socket, "import", writeExport(t, `{"kind":"allow","prefix":"198.18.0.1/32"}`))

		if result := runCtl(t, "--socket", socket, "why", "--exit-code", client); result.code != 5 {
			t.Errorf("why exits with %d, want 5 for a block: %s", result.code, result.stdout)
		}
	}
}

func TestNewerExportFreesClientsOfEarlierImport(t *testing.T) {
	const network = `{"kind":"block","prefix":"198.18.0.0/24","until":"2100-01-01T00:00:00Z","origin":"mx1","reason":%q}`
	const allow = `{"kind":"allow","prefix":"198.18.0.1/32"}`
	const unblock = `{"kind":"clear","prefix":"198.18.0.1/32","until":"2100-01-01T00:00:00Z"}`

	for reason, newer := range map[string]string{
		"":                      allow,
		"unknown-recipient 10x": allow,
		"guessed-account":       allow,
		"ticket 4711":           fmt.Sprintf(network, "ticket 4711") + unblock,
	} {
		socket := serveAgentWithBlocks(t, 0)
		mustRunCtl(t, "--socket", socket, "import", writeExport(t, fmt.Sprintf(network, reason)))
		mustRunCtl(t, "--socket", socket, "import", writeExport(t, newer))

		if result := runCtl(t, "--socket", socket, "why", "--exit-code", "198.18.0.1"); result.code != 0 {
			t.Errorf("with the reason %q, why says %q, want no block", reason, result.stdout)
		}
	}
}

// An imported unblock prevents automatic blocks only until its own grace period, or one that is running, has ended.
func TestGracePeriodOfImportedUnblock(t *testing.T) {
	for _, tt := range []struct {
		target, file string
		wantBlocked  bool // by an attack in two hours
	}{
		{"block net", "clear ip", true},
		{"block net", "clear ip 1h", true},
		{"block net", "clear ip 3h", false},
		{"clear ip 1h", "clear ip", true},
		{"clear ip 3h", "clear ip", false},
	} {
		t.Run(tt.target+" gets "+tt.file, func(t *testing.T) {
			agent := currentAgent{&fakeAgent{table: block.New(block.Options{Origin: "mx1"})}}
			existing := parseOrders(t, tt.target)
			existing[0].Imported = true // an import does not unblock an operator's own block
			if _, err := agent.Orders("", existing); err != nil {
				t.Fatal(err)
			}
			line, err := json.Marshal(parseOrders(t, tt.file)[0])
			if err != nil {
				t.Fatal(err)
			}

			mustRunCtl(t, "--socket", serveAgent(t, agent), "import", writeExport(t, string(line)))

			later := time.Now().Add(2 * time.Hour)
			attack := block.Entry{
				Kind:   block.Block,
				Prefix: importPrefixes["ip"],
				Cause:  block.Dictionary,
				Scope:  block.ScopeMX,
				Until:  later.Add(time.Hour),
			}
			_, err = agent.table.Apply(attack, later)
			if got := agent.table.Decide(attack.Prefix, later).Drop; got != tt.wantBlocked {
				t.Errorf("the attacker is blocked: %t (error %v), want %t", got, err, tt.wantBlocked)
			}
		})
	}
}

func TestImportDoesNotSplitInvalidUnblock(t *testing.T) {
	socket := serveAgentWithBlocks(t, 0)
	mustRunCtl(t, "--socket", socket, "block", "--for", "forever", "198.18.0.1")

	result := runCtl(t, "--socket", socket, "import", writeExport(t,
		`{"kind":"clear","prefix":"198.18.0.0/15"} {"kind":"clear","prefix":"198.18.0.9/24"}`))

	wantContains(t, "import", result.stdout+result.stderr, "0 prefixes imported", "2 prefixes rejected")
}

func writeExport(t *testing.T, text string) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "export")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}
