package config

import (
	"os"
	"regexp"
	"strings"
)

// clusterSection matches the key `cluster` and all following lines that are indented, empty or comments.
var clusterSection = regexp.MustCompile(`(?m)^["']?cluster["']?[ \t]*:.*(?:\n(?:[ \t#\-\]}].*)?$)*`)

// ReadStandalone reads a file without its cluster section, so that an error in that section does not stop local protection. The section is
// removed as text, because it may not be valid YAML. ok is false if the rest has errors too.
func ReadStandalone(path string) (cfg *Config, ok bool) {
	src, err := os.ReadFile(path)
	if err != nil || len(src) > maxSize {
		return nil, false
	}
	rest := clusterSection.ReplaceAllStringFunc(plainText(src), func(section string) string {
		return strings.Repeat("\n", strings.Count(section, "\n")) // keeps the line numbers
	})
	if cfg, err = Parse(path, []byte(rest)); err == nil {
		cfg, err = cfg.withFormats(path)
	}
	return cfg, err == nil
}
