package manual

import (
	"slices"
	"testing"
)

// TestFindRanksPageOfStandardTermFirst checks the terms that a postmaster searches for. If two pages cover a term, they
// must be the first two results.
func TestFindRanksPageOfStandardTermFirst(t *testing.T) {
	topicsByTerm := map[string][]string{}
	for topic, terms := range map[string][]string{
		"quickstart":      {"dry run", "false positive"},
		"install":         {"deb", "RPM", "systemd", "uninstall"},
		"upgrade":         {"rolling upgrade", "rollback"},
		"comparison":      {"postscreen", "bouncer", "jail"},
		"fail2ban":        {"jail", "ban action", "ignoreip"},
		"architecture":    {"eBPF", "XDP", "tc", "BPF map", "pinning", "fail open"},
		"scoring":         {"dictionary attack", "brute force", "half-life", "backscatter", "spamtrap"},
		"flood":           {"admission control", "process limit", "accept queue", "SYN rate limit"},
		"security":        {"threat model", "CAP_BPF", "log injection", "spoofing"},
		"privacy":         {"retention", "personal data", "erasure"},
		"limitations":     {"NAT", "proxy", "arm64"},
		"unblock":         {"false positive", "allowlist", "bounce"},
		"troubleshooting": {"journalctl", "--log-level", "verifier"},
		"logs":            {"journald", "rsyslog", "SASL"},
		"containers":      {"log driver", "network namespace"},
		"interfaces":      {"native XDP", "tcx", "clsact", "PROXY protocol"},
		"cluster":         {"gossip", "node", "peer", "key rotation"},
		"dnsbl":           {"DNSBL", "DNSWL", "return code"},
		"allowlist":       {"allowlist", "whitelist", "SPF", "FCrDNS"},
		"feeds":           {"blocklist", "feed", "bouncer"},
		"monitoring":      {"Prometheus", "Grafana", "dashboard"},
		"notifications":   {"alert", "webhook"},
		"integrations":    {"SIEM", "nftables", "stub zone"},
		"abuse":           {"abuse desk"},
		"accounts":        {"compromised account", "brute force"},
		"complaints":      {"ARF", "feedback loop", "IMAPSieve"},
		"reports":         {"XARF", "abuse contact"},
		"reputation":      {"IP reputation", "delisting"},
		"web":             {"reverse proxy", "proxy", "SSO"},
		"blocked-senders": {"450 reply", "self-service delisting"},
		"benchmarks":      {"median", "p90", "packets per second"},
		"datapath":        {"cuckoo hashing", "LPM trie"},
		"replication":     {"memberlist", "anti-entropy"},
	} {
		for _, term := range terms {
			topicsByTerm[term] = append(topicsByTerm[term], topic)
		}
	}
	pages := loadPages(t)
	for term, want := range topicsByTerm {
		var got []string
		for _, m := range Find(pages, term) {
			got = append(got, m.Topic)
		}
		got = got[:min(len(got), len(want))]
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("%q: the first results are %q, want %q", term, got, want)
		}
	}
}

func TestFindMatchesPhrasesAndRowNames(t *testing.T) {
	pages := []Page{
		{Topic: "a", Text: "# A\n\n## First\n\nStops a brute\nforce attack with `max`.\n\n```text\n# max\n```\n"},
		{Topic: "b", Text: "# B\n\n| Key | Default |\n|---|---|\n| `block.max` | 7d |\n"},
	}
	for text, want := range map[string]Match{
		"Brute-Force":  {Topic: "a", Heading: "First", Line: "Stops a brute force attack with max."},
		"attack stops": {Topic: "a", Heading: "First", Line: "Stops a brute force attack with max."},
		"max":          {Topic: "b", Heading: "B", Line: "block.max 7d"},
	} {
		found := Find(pages, text)
		if len(found) == 0 || found[0].Topic != want.Topic || found[0].Heading != want.Heading || found[0].Line != want.Line {
			t.Errorf("%q: got %+v, want %+v first", text, found, want)
		}
	}
	if found := Find(pages, "(\xff"); len(found) != 0 {
		t.Errorf("an invalid pattern matches %+v", found)
	}
}
