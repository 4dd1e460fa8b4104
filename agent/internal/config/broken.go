package config

import (
	"cmp"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
)

// Mercy is the part of a broken file that still counts: what keeps the shield from blocking somebody.
type Mercy struct {
	DryRun bool
	Allow  []netip.Prefix
	Names  []dnsallow.Sender // spf:, domain: and host:

	state, socket, pins string // where the agent keeps what it has
}

// ReadMercy reads `dry_run: true` and the list under `allow` line by line, because the file may not be valid YAML. It
// understands the usual ways to write a list, and allows nothing that the valid file would not have allowed.
func ReadMercy(path string) (m Mercy) {
	src, err := os.ReadFile(path)
	if err != nil || len(src) > maxSize {
		return m
	}
	inAllow := false
	text := strings.TrimPrefix(string(src), "\ufeff")
	for line := range strings.SplitSeq(strings.ReplaceAll(text, "\r", "\n"), "\n") {
		line, _, _ = strings.Cut(line, " #")
		if line == "" || line[0] == '#' {
			continue
		}
		if c := line[0]; c != ' ' && c != '\t' && c != '-' && c != ']' { // a key of the top level
			key, rest, _ := strings.Cut(line, ":")
			if line = rest; strings.TrimSpace(key) == "dry_run" {
				m.DryRun = isOne(onWords, strings.Trim(strings.TrimSpace(rest), `"'`))
			}
			inAllow = strings.TrimSpace(key) == "allow"
			m.place(strings.TrimSpace(key), strings.Trim(strings.TrimSpace(rest), `"'`))
		}
		if inAllow {
			m.take(line)
		}
	}
	return m
}

func (m *Mercy) place(key, path string) {
	if !filepath.IsAbs(path) {
		return
	}
	switch key {
	case "state":
		m.state = filepath.Clean(path)
	case "socket":
		m.socket = filepath.Clean(path)
	case "pins":
		m.pins = filepath.Clean(path)
	}
}

// Frozen returns the config of an agent without a valid config: it keeps the blocks that it has and makes no new ones.
func (m *Mercy) Frozen() *Config {
	c := Default()
	c.Frozen, c.NoLogs = true, true
	c.State, c.Socket, c.Pins = cmp.Or(m.state, c.State), cmp.Or(m.socket, c.Socket), cmp.Or(m.pins, c.Pins)
	return c
}

func (m *Mercy) take(line string) {
	for _, word := range strings.FieldsFunc(line, func(r rune) bool { return strings.ContainsRune(" \t,[]\"'", r) }) {
		if p, err := block.ParsePrefix(word); err == nil {
			if p.Bits() >= minAllow(p) && !slices.Contains(m.Allow, p) {
				m.Allow = append(m.Allow, p)
			}
		} else if s, err := dnsallow.Parse(word); err == nil && len(m.Names) < maxSenders && !slices.Contains(m.Names, s) {
			m.Names = append(m.Names, s)
		}
	}
}

// Heed adds to c what m allows.
func (c *Config) Heed(m Mercy) {
	c.DryRun = c.DryRun || m.DryRun
	for _, p := range m.Allow {
		if !slices.ContainsFunc(c.Allow, func(a Allow) bool { return a.Prefix == p }) {
			c.Allow = append(c.Allow, Allow{Prefix: p})
		}
	}
	for _, s := range m.Names {
		if !slices.ContainsFunc(c.Senders, func(o dnsallow.Sender) bool { return o.Rule == s.Rule }) {
			c.Senders = append([]dnsallow.Sender{s}, c.Senders...)
		}
	}
}
