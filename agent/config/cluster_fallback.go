package config

import (
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/agent/lib/bounded"
	"github.com/mxshield/mxshield/gossip"
)

// clusterSectionPattern matches the key `cluster` and all following lines that are indented, empty or comments.
var clusterSectionPattern = regexp.MustCompile(`(?m)^["']?cluster["']?[ \t]*:.*(?:\n(?:[ \t#\-\]}].*)?$)*`)

// commentPattern matches a comment up to the end of its line.
var commentPattern = regexp.MustCompile(`(?m)#.*$`)

// addressPattern matches the words that may be an address, such as 192.0.2.26, 192.0.2.26:7946 or [2001:db8::26]:7946.
var addressPattern = regexp.MustCompile(`\[[0-9A-Fa-f:]+\]:\d+|[\w.:-]+`)

// ReadStandalone reads a config file without its cluster section, so that an error in that section does not disable
// local protection. The section is removed textually, because it may not be valid YAML. The IP addresses in it are
// allowlisted, because peers must never be blocked. ok is false if the rest of the file also has errors.
func ReadStandalone(path string) (cfg *Config, ok bool) {
	src, err := bounded.ReadFile(path, maxFileSize)
	if err != nil {
		return nil, false
	}

	// Replace the section with empty lines, and collect its addresses.
	var peers Fallback
	withoutCluster := clusterSectionPattern.ReplaceAllStringFunc(normalizeText(src), func(section string) string {
		withoutComments := commentPattern.ReplaceAllString(section, "")
		for _, word := range addressPattern.FindAllString(withoutComments, -1) {
			if addr, ok := gossip.PeerAddr(word); ok {
				peers.addAllowEntries(addr.String())
			}
		}
		return strings.Repeat("\n", strings.Count(section, "\n")) // preserve line numbers
	})

	cfg, err = Parse(path, []byte(withoutCluster))
	if err != nil {
		return nil, false
	}
	cfg.ApplyFallback(peers)
	cfg, err = cfg.loadFormats(path)
	return cfg, err == nil
}
