package config

import "path/filepath"

// Hooks holds the paths of the programs that the agent runs. An empty path means no program.
type Hooks struct {
	Listing string // runs when a DNSBL lists or delists a monitored address
	Account string // runs when an account is compromised
	Unlock  string // runs when an operator clears a compromised account
}

// checkAccountHooks validates the account_hook and unlock_hook keys.
func (c *checker) checkAccountHooks(lock, unlock string) {
	for key, path := range map[string]string{"account_hook": lock, "unlock_hook": unlock} {
		if path != "" && !filepath.IsAbs(path) {
			c.errorf("$."+key, hookPathHint, "%.100q is not an absolute path", path)
		}
	}
	c.cfg.Hooks.Account = lock
	c.cfg.Hooks.Unlock = unlock
}
