package config

import "path/filepath"

// accountHooks checks the keys account_hook and unlock_hook.
func (c *checker) accountHooks(lock, unlock string) {
	for key, path := range map[string]string{"account_hook": lock, "unlock_hook": unlock} {
		if path != "" && !filepath.IsAbs(path) {
			c.fault("$."+key, "give the whole path of a program; it gets its arguments from the agent", "%.100q is no path", path)
		}
	}
	c.cfg.AccountHook, c.cfg.UnlockHook = lock, unlock
}
