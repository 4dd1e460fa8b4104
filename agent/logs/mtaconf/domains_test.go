package mtaconf

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// The domains come from Postfix's parameters, and from the tables and files that those name. Local names, exclusions,
// addresses and duplicates are omitted, and each table of relay_domains that cannot be read causes a note.
func TestMailDomainsReadsParametersAndTables(t *testing.T) {
	dir := t.TempDir()
	table := filepath.Join(dir, "virtual")
	list := filepath.Join(dir, "list")
	const tableText = "# domains\n" +
		"V1.example.org\tok\n" +
		"  goes.on.example.org\n" +
		"\n" +
		"v2.example.org. x\n" +
		"user@v3.example.org x\n" +
		"v1.example.org ok\n"
	must(t, os.WriteFile(table, []byte(tableText), 0o644))
	must(t, os.WriteFile(list, []byte("l1.example.org\n"), 0o644))
	postconf := fakeCommand(t, `
relayed='mysql:/etc/postfix/domains.cf, texthash:`+dir+`/missing static:all'
[ "$*" = "-x -h relay_domains" ] && echo "$relayed" && exit
[ "$*" = "-x -h mydestination relay_domains virtual_alias_domains virtual_mailbox_domains" ] || exit 1
echo 'mx1.example.org, localhost.localdomain, localhost Example.org !no.example.org'
echo "$relayed"
echo 'hash:`+table+` `+list+`'
echo ldap:/etc/postfix/mailboxes.cf`)

	domains, notes, err := MailDomains(t.Context(), DiscoverOptions{Postconf: postconf})
	must(t, err)

	want := []string{"mx1.example.org", "example.org", "v1.example.org", "v2.example.org", "l1.example.org"}
	if diff := cmp.Diff(want, domains); diff != "" {
		t.Errorf("MailDomains mismatch (-want +got):\n%s", diff)
	}
	if want := []string{"mysql", "missing", "static"}; !slices.EqualFunc(notes, want, strings.Contains) {
		t.Errorf("got the notes %q, want one for each of %q", notes, want)
	}
}

func TestMailDomainsWithoutPostfixInstalled(t *testing.T) {
	_, _, err := MailDomains(t.Context(), DiscoverOptions{Postconf: filepath.Join(t.TempDir(), "none")})
	if !IsNotInstalled(err) {
		t.Errorf("MailDomains without postconf returned %v, want an error about the missing program", err)
	}
}

func TestParseDomainsLimitsLongList(t *testing.T) {
	var many strings.Builder
	for i := range 3 * maxDomains {
		fmt.Fprintf(&many, "d%d.example.org ", i)
	}

	domains, _ := parseDomains(many.String(), readTableKeys)
	if len(domains) != maxDomains {
		t.Errorf("got %d domains from a long list, want %d", len(domains), maxDomains)
	}
}

// checkParsedDomains checks that a list has a bounded number of distinct, valid domains that all occur in text.
func checkParsedDomains(t *testing.T, list []string, text string) {
	t.Helper()
	if len(list) > maxDomains {
		t.Fatalf("got %d domains, want at most %d", len(list), maxDomains)
	}

	text = strings.ToLower(text)
	for i, domain := range list {
		switch {
		case !IsDomain(domain):
			t.Fatalf("got %q from %q, want only valid domains", domain, text)
		case slices.Contains(list[:i], domain):
			t.Fatalf("got %q twice from %q, want it once", domain, text)
		case !strings.Contains(text, domain):
			t.Fatalf("got %q from %q, want only domains that occur in it", domain, text)
		}
	}
}

// FuzzDomains checks that any content of Postfix's parameters and tables yields only a bounded number of distinct,
// valid domains.
func FuzzDomains(f *testing.F) {
	for _, s := range []string{
		"example.org, example.net mail.example.com localhost.localdomain !example.com $myhostname",
		"# comment\nexample.org OK\n  more.example.org\nexample.net.\tx\n\n@example.com y",
		"hash:relative btree:/nonexistent/table proxy:hash:/etc/x /dev/null",
		"xn--bcher-kva.example \xff.example -.- a..b",
		strings.Repeat("a.b ", 3000),
	} {
		f.Add(s)
	}

	path := filepath.Join(f.TempDir(), "table")
	f.Fuzz(func(t *testing.T, s string) {
		if !strings.Contains(s, "/") { // the fuzzer must not read arbitrary files
			list, _ := parseDomains(s, readTableKeys)
			checkParsedDomains(t, list, s)
		}

		must(t, os.WriteFile(path, []byte(s), 0o600))
		list, notes := parseDomains("texthash:"+path, readTableKeys)
		checkParsedDomains(t, list, s)
		if len(notes) > 0 {
			t.Fatalf("got the notes %q for a readable table, want none", notes)
		}
	})
}
