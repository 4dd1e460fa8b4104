package config

import "path/filepath"

// checkAccountHooks validates the account_hook and unlock_hook keys.
func (c *checker) checkAccountHooks(lock, unlock string) {
	for key, path := range map[string]string{"account_hook": lock, "unlock_hook": unlock} {
		if path != "" && !filepath.IsAbs(path) {
			c.errorf("$."+key, hookPathHint, "%.100q is not an absolute path", path)
		}
	}
	c.cfg.AccountHook, c.cfg.UnlockHook = lock, unlock
}
