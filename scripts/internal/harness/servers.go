//go:build linux

package harness

import (
	"fmt"
	"os"
	"path/filepath"
)

// StockPostfixSettings restores the defaults of Postfix that the lab overrides to make tests fast.
var StockPostfixSettings = map[string]string{
	"smtpd_peername_lookup":  "yes",
	"smtpd_hard_error_limit": "${stress?{1}:{20}}",
	"postscreen_greet_wait":  "${stress?{2}:{6}}s",

	// The default, ignore, would reject no client. The action drop frees a slot sooner than enforce does.
	"postscreen_greet_action": "drop",
}

// WriteEximWrapper creates the exim4 command with which the agent reads the connection limit.
func WriteEximWrapper(binDir, root, confDir string) error {
	script := fmt.Sprintf(`#!/bin/sh
exec unshare -m sh -c 'mount --bind %s %s/etc/exim4 && exec chroot %[2]s /usr/sbin/exim4 "$@"' sh "$@"
`, confDir, root)
	return os.WriteFile(filepath.Join(binDir, "exim4"), []byte(script), 0o755)
}
