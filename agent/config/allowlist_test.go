package config

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

// An allowlist entry wider than /16 (IPv6: /32) is accepted only within a private or other built-in range. The fallback
// for invalid configs applies the same rule.
func TestWideAllowEntryMustBeInBuiltinRange(t *testing.T) {
	path := filepath.Join(t.TempDir(), "mxshield.yaml")
	for prefix, want := range map[string]bool{
		"10.0.0.0/8":    true,
		"10.128.0.0/9":  true,
		"172.16.0.0/12": true,
		"100.64.0.0/10": true,
		"127.0.0.0/8":   true,
		"fc00::/7":      true,
		"fd00::/8":      true,
		"fe80::/10":     true,

		// These also include public addresses.
		"10.0.0.0/7":     false,
		"172.0.0.0/8":    false,
		"192.168.0.0/15": false,
		"0.0.0.0/0":      false,
		"fc00::/6":       false,
		"::/0":           false,
	} {
		// With block.private, the entry is what exempts the range.
		text := fmt.Appendf(nil, "allow: [%q]\nblock: {private: true}\n", prefix)
		cfg, err := Parse(path, text)
		if got := err == nil && len(cfg.Allow) == 1; got != want {
			t.Errorf("Parse accepts %s: %t (error %v), want %t", prefix, got, err, want)
		}

		if err := os.WriteFile(path, text, 0o600); err != nil {
			t.Fatal(err)
		}
		if got := len(ReadFallback(path).Allow) == 1; got != want {
			t.Errorf("ReadFallback accepts %s: %t, want %t", prefix, got, want)
		}
	}
}

func TestBuiltinDNSAllowsAreValidAndNormalized(t *testing.T) {
	for _, builtin := range BuiltinDNSAllows() {
		parsed, err := ParseDNSAllow(builtin.Rule)
		if err != nil {
			t.Errorf("ParseDNSAllow(%q): %v", builtin.Rule, err)
		} else if parsed.Rule != builtin.Rule {
			t.Errorf("ParseDNSAllow(%q) = %q, want it unchanged", builtin.Rule, parsed.Rule)
		}
	}
}

func TestAllowAcceptsDefaultIgnoreIPOfFail2ban(t *testing.T) {
	wantSameConfig(t, "ignoreip", mustParse(t, "allow: [127.0.0.1/8, ::1]"), mustParse(t, "allow: [127.0.0.0/8, ::1]"))
}
