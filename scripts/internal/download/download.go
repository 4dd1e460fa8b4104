// Package download is for the steps of the tests and the lab that use the network: downloads of Debian packages and Go
// modules.
package download

import (
	"errors"
	"os"
)

// ErrUnavailable marks the error of a download that this machine cannot make, because it lacks the tools, a writable
// cache or access to the mirror. Only such an error is a reason to skip a test.
var ErrUnavailable = errors.New("cannot download")

// ErrLab marks the errors of lab.Root, except for a lack of privileges.
var ErrLab = errors.New("lab")

var proxyVariables = []string{
	"ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY",
	"all_proxy", "http_proxy", "https_proxy", "no_proxy",
}

const hiddenPrefix = "MXSHIELD_TEST_HIDDEN_"

// HideProxy renames the proxy variables of this process, so that they apply only to commands that run with Environ.
func HideProxy() {
	for _, name := range proxyVariables {
		if value, isSet := os.LookupEnv(name); isSet {
			os.Setenv(hiddenPrefix+name, value)
			os.Unsetenv(name)
		}
	}
}

// Environ returns the environment for a command that may download: that of this process, with the user's proxy.
func Environ() []string {
	env := os.Environ()
	for _, name := range proxyVariables {
		if value, isSet := os.LookupEnv(hiddenPrefix + name); isSet {
			env = append(env, name+"="+value)
		}
	}
	return env
}
