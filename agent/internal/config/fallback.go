package config

import (
	"cmp"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/bounded"
)

// Fallback holds the settings that still apply when the config file is invalid, chiefly those that prevent blocks.
type Fallback struct {
	DryRun    bool
	Allow     []netip.Prefix // may contain duplicates
	DNSAllows []DNSAllow     // spf:, domain: and host: allowlist entries

	statePath, socketPath, pinDir string // paths of the state file, the control socket and the BPF pins
}

// ReadFallback extracts `dry_run: true` and the `allow` list from an invalid config file. It reads line by line,
// because the file may not be valid YAML. It accepts the common list notations, and never allowlists an address that a
// corrected file would not.
func ReadFallback(path string) (m Fallback) {
	src, err := bounded.ReadFile(path, maxFileSize)
	if err != nil {
		return m
	}
	inAllow := false
	text := strings.TrimPrefix(string(src), "\ufeff")
	for line := range strings.SplitSeq(strings.ReplaceAll(text, "\r", "\n"), "\n") {
		line, _, _ = strings.Cut(line, " #")
		if line == "" || line[0] == '#' {
			continue
		}
		if c := line[0]; c != ' ' && c != '\t' && c != '-' && c != ']' { // top-level key
			key, rest, _ := strings.Cut(line, ":")
			line = rest
			if strings.TrimSpace(key) == "dry_run" {
				m.DryRun = containsFold(trueWords, strings.Trim(strings.TrimSpace(rest), `"'`))
			}
			inAllow = strings.TrimSpace(key) == "allow"
			m.setPath(strings.TrimSpace(key), strings.Trim(strings.TrimSpace(rest), `"'`))
		}
		if inAllow {
			m.addAllowEntries(line)
		}
	}
	return m
}

func (m *Fallback) setPath(key, path string) {
	if !filepath.IsAbs(path) {
		return
	}
	switch key {
	case "state":
		m.statePath = filepath.Clean(path)
	case "socket":
		m.socketPath = filepath.Clean(path)
	case "pins":
		m.pinDir = filepath.Clean(path)
	}
}

// FrozenConfig returns the config with which the agent runs if its config file is invalid. Such an agent keeps its
// existing blocks and adds no new ones.
func (m *Fallback) FrozenConfig() *Config {
	c := Default()
	c.Frozen = true
	c.Logs.None = true
	c.StatePath = cmp.Or(m.statePath, c.StatePath)
	c.Socket = cmp.Or(m.socketPath, c.Socket)
	c.Pins = cmp.Or(m.pinDir, c.Pins)
	return c
}

func (m *Fallback) addAllowEntries(line string) {
	for _, word := range strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t,[]\"'", r) }) {
		if p, err := block.ParsePrefix(word); err == nil {
			if !isTooWideToAllow(p) {
				m.Allow = append(m.Allow, p)
			}
		} else if s, err := ParseDNSAllow(word); err == nil && len(m.DNSAllows) < maxDNSAllows && !slices.Contains(m.DNSAllows, s) {
			m.DNSAllows = append(m.DNSAllows, s)
		}
	}
}

// ApplyFallback merges the dry-run setting and the allowlist entries of m into c.
func (c *Config) ApplyFallback(m Fallback) {
	c.DryRun = c.DryRun || m.DryRun
	allowed := map[netip.Prefix]bool{}
	for _, a := range c.Allow {
		allowed[a.Prefix] = true
	}
	for _, p := range m.Allow {
		if !allowed[p] {
			allowed[p] = true
			c.Allow = append(c.Allow, Allow{Prefix: p})
		}
	}
	for _, s := range m.DNSAllows {
		if !slices.ContainsFunc(c.DNSAllows, func(o DNSAllow) bool { return o.Rule == s.Rule }) {
			c.DNSAllows = append([]DNSAllow{s}, c.DNSAllows...)
		}
	}
}
