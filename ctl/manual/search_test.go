package manual

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// firstTopics returns the topics of the first n results of a search.
func firstTopics(c *corpus, text string, n int) (topics []string) {
	found := c.find(text)
	for _, m := range found[:min(len(found), n)] {
		topics = append(topics, m.Topic)
	}
	return topics
}

// TestFindRanksPageOfStandardTermFirst checks the terms that a postmaster searches for. If two pages cover a term, they
// must be the first two results.
func TestFindRanksPageOfStandardTermFirst(t *testing.T) {
	termsByTopic := map[string][]string{
		"quickstart":   {"dry run", "false positive"},
		"install":      {"deb", "RPM", "systemd", "uninstall"},
		"upgrade":      {"rolling upgrade", "rollback"},
		"postfix":      {"postscreen", "SASL"},
		"fail2ban":     {"jail", "ban action", "ignoreip"},
		"architecture": {"eBPF", "XDP", "tc", "BPF map", "pinning", "fail open"},
		"scoring":      {"dictionary attack", "brute force", "half-life", "backscatter", "spamtrap"},
		"flood":        {"admission control", "process limit", "accept queue"},
		"security": {
			"threat model", "CAP_BPF", "log injection", "spoofing", "retention", "personal data", "erasure",
		},
		"limitations":     {"NAT", "arm64"},
		"unblock":         {"false positive", "allowlist", "bounce"},
		"troubleshooting": {"journalctl", "log level", "verifier"},
		"logs":            {"journald", "rsyslog"},
		"containers":      {"log driver", "network namespace"},
		"interfaces":      {"native XDP", "tcx", "clsact", "PROXY protocol", "proxy", "SYN rate limit"},
		"cluster":         {"gossip", "node", "peer", "key rotation"},
		"dnsbl":           {"DNSBL", "DNSWL", "return code", "IP reputation", "delisting"},
		"allowlist":       {"allowlist", "whitelist", "SPF", "FCrDNS"},
		"feeds":           {"blocklist", "feed", "bouncer"},
		"monitoring":      {"Prometheus", "Grafana", "dashboard", "alert", "webhook"},
		"integrations":    {"SIEM", "nftables", "stub zone"},
		"abuse": {
			"abuse desk", "compromised account", "brute force", "ARF", "feedback loop", "IMAPSieve", "XARF",
			"abuse contact",
		},
		"web":        {"reverse proxy", "proxy", "SSO", "450 reply", "self-service delisting"},
		"benchmarks": {"median", "p90", "packets per second"},
		"rules":      {"table sizes", "maximum blocks"},
	}
	topicsByTerm := map[string][]string{}
	for topic, terms := range termsByTopic {
		for _, term := range terms {
			topicsByTerm[term] = append(topicsByTerm[term], topic)
		}
	}

	manual := newCorpus(loadPages(t))
	for term, want := range topicsByTerm {
		got := firstTopics(manual, term, len(want))
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("find(%q): the first results are %q, want %q", term, got, want)
		}
	}
}

// If two pages have different forms of a word as their subjects, each form must find its own page before the other.
func TestFindRanksExactSubjectAboveOtherForms(t *testing.T) {
	manual := newCorpus(loadPages(t))

	pairs := 0
	for _, exact := range manual.documents {
		for _, word := range exact.oneWordSubjects {
			for _, other := range manual.documents {
				if !other.hasOnlyOtherForm(word) {
					continue
				}
				pairs++

				got := firstTopics(manual, word, len(manual.documents))
				if slices.Index(got, other.topic) < slices.Index(got, exact.topic) {
					t.Errorf("find(%q) = %q, want %q before %q", word, got, exact.topic, other.topic)
				}
			}
		}
	}
	if pairs == 0 {
		t.Error("no two pages have different forms of a word as their subjects")
	}
}

func TestFindMatchesPhrasesAndRowNames(t *testing.T) {
	pages := []Page{
		{Topic: "a", Text: "# A\n\n## First\n\nStops a brute\nforce attack with `max`.\n\n```text\n# max\n```\n"},
		{Topic: "config", Text: "# B\n\n| Key | Default |\n|---|---|\n| `block.max` | 7d |\n"},
	}

	tests := map[string]Match{
		"Brute-Force":  {Topic: "a", Heading: "First", Line: "Stops a brute force attack with max."},
		"attack stops": {Topic: "a", Heading: "First", Line: "Stops a brute force attack with max."},
		"max":          {Topic: "config", Heading: "B", Line: "block.max 7d"},
	}

	for text, want := range tests {
		found := Find(pages, text)
		if len(found) == 0 {
			t.Errorf("Find(%q) found nothing, want %+v", text, want)
			continue
		}
		if diff := cmp.Diff(want, found[0], cmpopts.IgnoreUnexported(Match{})); diff != "" {
			t.Errorf("Find(%q): first result mismatch (-want +got):\n%s", text, diff)
		}
	}

	const invalidPattern = "(\xff"
	if found := Find(pages, invalidPattern); len(found) != 0 {
		t.Errorf("Find(%q) = %+v, want nothing", invalidPattern, found)
	}
}

// Each line of testdata/searches.txt has the form "topic topic: search; search". Each search must lead to one of the
// topics.
func TestFindRanksExpectedPageFirst(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped in short mode: slow")
	}
	data, err := os.ReadFile("testdata/searches.txt")
	if err != nil {
		t.Fatal(err)
	}

	manual := newCorpus(loadPages(t))
	for line := range strings.Lines(string(data)) {
		if strings.HasPrefix(line, "#") {
			continue
		}

		topics, searches, _ := strings.Cut(strings.TrimSpace(line), ": ")
		want := strings.Fields(topics)
		for text := range strings.SplitSeq(searches, "; ") {
			got := firstTopics(manual, text, 3)
			if len(got) == 0 || !slices.Contains(want, got[0]) {
				t.Errorf("find(%q): the first results are %q, want one of %q first", text, got, want)
			}
		}
	}
}

func TestKeywordsBelongToPages(t *testing.T) {
	pages := loadPages(t)
	for line := range strings.Lines(keywords) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		topic, _, _ := strings.Cut(line, ":")
		if p, _ := Lookup(pages, topic); p.Topic != topic {
			t.Errorf("keywords.txt: %q is not a topic", topic)
		}
	}
}

// A search for a config key, metric, flag, route or warning must lead to the reference page that defines it.
func TestFindRanksDefinitionFirst(t *testing.T) {
	// Each pattern matches the name at the start of a table row.
	patternsByTopic := map[string]string{
		"config":   "`(\\w+[._]\\S+)`",
		"metrics":  "`(mxshield_\\w+)`",
		"cli":      "`(--[a-z-]+)",
		"api":      "`([A-Z]+ /v1/\\S+)`",
		"warnings": `([a-z]+ [a-z]+ [^|]+) \|`,
	}
	pages := loadPages(t)
	manual := newCorpus(pages)

	for topic, pattern := range patternsByTopic {
		page, _ := Lookup(pages, topic)
		rows := regexp.MustCompile(`(?m)^\| `+pattern).FindAllStringSubmatch(page.Text, -1)
		if len(rows) == 0 {
			t.Errorf("%s has no row that matches %s", topic, pattern)
		}

		const sampleEvery = 5 // keeps the test fast
		for sample := range slices.Chunk(rows, sampleEvery) {
			name := sample[0][1] // the pattern's group in the first row of the chunk
			if got := firstTopics(manual, name, 1); !slices.Contains(got, topic) {
				t.Errorf("find(%q): the first result is %q, want %q", name, got, topic)
			}
		}
	}
}
