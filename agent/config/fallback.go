package config

import (
	"cmp"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/bounded"
)

// Fallback holds the settings that still apply when the config file is invalid, chiefly those that prevent blocks.
//
// An agent that systemd starts with an invalid file does not exit, but runs with a substitute, such as an older copy of
// the config. If the operator has just allowlisted a client or turned on dry_run, the substitute lacks that change. So
// these settings are salvaged from the invalid file and added to the substitute.
type Fallback struct {
	DryRun    bool
	Allow     []netip.Prefix // may contain duplicates
	DNSAllows []DNSAllow     // spf:, domain: and host: allowlist entries

	paths map[string]string // the top-level keys whose values are absolute paths, such as state and socket
}

// ReadFallback extracts dry_run, the allow list and the agent's paths from an invalid config file. It reads line by
// line, because the file may not be valid YAML. It never allowlists an address that a corrected file would not, and
// accepts the common notations of a list:
//
//	allow: [192.0.2.0/24, 198.51.100.7]
//	allow:
//	  - 192.0.2.0/24
func ReadFallback(path string) (fallback Fallback) {
	src, err := bounded.ReadFile(path, maxFileSize)
	if err != nil {
		return fallback
	}

	fallback.paths = map[string]string{}
	key := "" // the top-level key to which the current line belongs
	for line := range strings.SplitSeq(normalizeText(src), "\n") {
		line, _, _ = strings.Cut(line, " #")
		line, _, _ = strings.Cut(line, "\t#")
		if line == "" || line[0] == '#' {
			continue
		}

		// A line that starts with a space, a hyphen or a closing bracket continues the value of the previous key.
		continuesValue := strings.ContainsAny(line[:1], " \t-]")
		value := line
		if !continuesValue {
			key, value, _ = strings.Cut(line, ":")
			key = strings.TrimSpace(key)

			scalar := strings.Trim(strings.TrimSpace(value), `"'`)
			if key == "dry_run" {
				fallback.DryRun = containsFold(trueWords, scalar)
			}
			if filepath.IsAbs(scalar) {
				fallback.paths[key] = filepath.Clean(scalar)
			}
		}

		if key == "allow" {
			fallback.addAllowEntries(value)
		}
	}
	return fallback
}

// FrozenConfig returns the config with which the agent runs if its config file is invalid. Such an agent keeps its
// existing blocks and adds no new ones.
func (f *Fallback) FrozenConfig() *Config {
	cfg := Default()
	cfg.Frozen = true
	cfg.Logs.None = true
	cfg.StatePath = cmp.Or(f.paths["state"], cfg.StatePath)
	cfg.Socket = cmp.Or(f.paths["socket"], cfg.Socket)
	cfg.Pins = cmp.Or(f.paths["pins"], cfg.Pins)
	return cfg
}

// addAllowEntries adds each word of line that is a valid allowlist entry, and ignores the other words.
func (f *Fallback) addAllowEntries(line string) {
	isSeparator := func(r rune) bool { return strings.ContainsRune(" \t,[]\"'", r) }
	for _, word := range strings.FieldsFunc(line, isSeparator) {
		prefix, err := block.ParsePrefix(word)
		if err == nil && !isTooWideToAllow(prefix) {
			f.Allow = append(f.Allow, prefix)
		}

		allow, err := ParseDNSAllow(word)
		if err == nil && len(f.DNSAllows) < maxDNSAllows && !slices.Contains(f.DNSAllows, allow) {
			f.DNSAllows = append(f.DNSAllows, allow)
		}
	}
}

// ApplyFallback merges the dry-run setting and the allowlist entries of fallback into c.
func (c *Config) ApplyFallback(fallback Fallback) {
	c.DryRun = c.DryRun || fallback.DryRun

	allowed := map[netip.Prefix]bool{}
	for _, a := range c.Allow {
		allowed[a.Prefix] = true
	}
	for _, p := range fallback.Allow {
		if !allowed[p] {
			allowed[p] = true
			c.Allow = append(c.Allow, Allow{Prefix: p})
		}
	}

	for _, allow := range fallback.DNSAllows {
		if !slices.ContainsFunc(c.DNSAllows, allow.hasSameRule) {
			c.DNSAllows = append([]DNSAllow{allow}, c.DNSAllows...) // the built-in entries stay last
		}
	}
}
