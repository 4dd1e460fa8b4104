//go:build linux

package e2e

import (
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"testing"

	"github.com/mxshield/mxshield/scripts/internal/download"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// buildCommand returns a command that may download Go modules, and therefore uses the user's proxy.
func buildCommand(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Env = download.Environ()
	return cmd
}

// moduleDownloadErrorRE matches the errors of the go command if the module proxy is disabled, unreachable or failing.
// It does not match status 404 or 410, which the proxy returns for an unknown module.
var moduleDownloadErrorRE = regexp.MustCompile(
	`disabled by GOPROXY=off|(Get|read) "https?://|reading https?://\S+: (40[137]|429|5\d\d) `)

// endAfterBuildError skips the test if the go command could not download a module, and fails it otherwise. err must
// include the command's output.
func endAfterBuildError(t *testing.T, err error) {
	t.Helper()
	if moduleDownloadErrorRE.MatchString(err.Error()) {
		testenv.Require(t, testenv.Feature("the Go module proxy", err))
	}
	t.Fatal(err)
}

func TestModuleDownloadErrorsAreRecognized(t *testing.T) {
	startProxy := func(status int) *httptest.Server {
		respond := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
		proxy := httptest.NewServer(http.HandlerFunc(respond))
		t.Cleanup(proxy.Close)
		return proxy
	}
	failing := startProxy(http.StatusBadGateway)
	empty := startProxy(http.StatusNotFound)
	stopped := startProxy(http.StatusOK)
	stopped.Close()

	for proxy, want := range map[string]bool{"off": true, stopped.URL: true, failing.URL: true, empty.URL: false} {
		cmd := exec.Command("go", "mod", "download", "example.org/missing@v1.0.0")
		cmd.Env = append(os.Environ(), "GOPROXY="+proxy, "GONOPROXY=none")
		out, err := cmd.CombinedOutput()

		if err == nil || moduleDownloadErrorRE.Match(out) != want {
			t.Errorf("GOPROXY=%s: got %v and %q, want an error with recognized = %v", proxy, err, out, want)
		}
	}
}
