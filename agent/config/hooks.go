package config

import "path/filepath"

// Hooks holds the paths of the programs that the agent runs. An empty path means no program.
type Hooks struct {
	Listing string // runs when a DNSBL lists or delists a monitored address
	Account string // runs when an account is compromised
	Unlock  string // runs when an operator clears a compromised account
}

// checkHook returns path, which is the value of the key at. It records an error if the path is relative.
func (c *checker) checkHook(at, path string) string {
	if path != "" && !filepath.IsAbs(path) {
		c.errorf(at, "use the absolute path of a program, without arguments; the agent supplies them",
			"%.100q is not an absolute path", path)
	}
	return path
}
