package config

import (
	"os"
	"regexp"
	"strings"

	"github.com/mxshield/mxshield/gossip"
)

// clusterSection matches the key `cluster` and all following lines that are indented, empty or comments.
var clusterSection = regexp.MustCompile(`(?m)^["']?cluster["']?[ \t]*:.*(?:\n(?:[ \t#\-\]}].*)?$)*`)

var (
	comment     = regexp.MustCompile(`(?m)#.*$`)
	addressWord = regexp.MustCompile(`\[[0-9A-Fa-f:]+\]:\d+|[\w.:-]+`)
)

// ReadStandalone reads a file without its cluster section, so that an error in that section does not stop local protection. The section is
// removed as text, because it may not be valid YAML. The IP addresses in it are allowlisted, because peers are never
// blocked. ok is false if the rest has errors too.
func ReadStandalone(path string) (cfg *Config, ok bool) {
	src, err := os.ReadFile(path)
	if err != nil || len(src) > maxSize {
		return nil, false
	}
	var peers Mercy
	rest := clusterSection.ReplaceAllStringFunc(plainText(src), func(section string) string {
		for _, word := range addressWord.FindAllString(comment.ReplaceAllString(section, ""), -1) {
			if a, ok := gossip.PeerAddr(word); ok {
				peers.take(a.String())
			}
		}
		return strings.Repeat("\n", strings.Count(section, "\n")) // keeps the line numbers
	})
	if cfg, err = Parse(path, []byte(rest)); err == nil {
		cfg.Heed(peers)
		cfg, err = cfg.withFormats(path)
	}
	return cfg, err == nil
}
