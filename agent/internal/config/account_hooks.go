package config

import "path/filepath"

// checkAccountHooks validates the account_hook and unlock_hook keys.
func (c *checker) checkAccountHooks(lock, unlock string) {
	for key, path := range map[string]string{"account_hook": lock, "unlock_hook": unlock} {
		if path != "" && !filepath.IsAbs(path) {
			c.errorf("$."+key, "give the whole path of a program; it gets its arguments from the agent", "%.100q is no path", path)
		}
	}
	c.cfg.AccountHook, c.cfg.UnlockHook = lock, unlock
}
