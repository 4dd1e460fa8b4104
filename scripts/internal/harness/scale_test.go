//go:build linux

package harness

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// writeCheckout creates a checkout whose agent prints timeScale, which has the given declaration in the directory pkg.
func writeCheckout(t *testing.T, pkg, declaration string) (dir string) {
	t.Helper()
	testenv.Require(t, testenv.Program("go"))

	main := "package main\n" + `import "example.org/m/` + pkg + `"` + "\nfunc main() { probation.Print() }\n"
	probation := "package probation\n" + declaration + "\nfunc Print() { print(timeScale) }\n"
	files := fstest.MapFS{
		"go.mod":                       {Data: []byte("module example.org/m\n")},
		"agent/mxshield-agent/main.go": {Data: []byte(main)},
		pkg + "/probation.go":          {Data: []byte(probation)},
	}

	dir = t.TempDir()
	if err := os.CopyFS(dir, files); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestBuildAgentFindsTimeScaleInAnyDirectory(t *testing.T) {
	for _, pkg := range []string{"agent/enforce/probation", "agent/internal/enforce/probation"} {
		dir := writeCheckout(t, pkg, `var timeScale = "1"`)
		agent := filepath.Join(dir, "scaled")
		if err := Scale(60).BuildAgent(t.Context(), dir, agent); err != nil {
			t.Fatalf("BuildAgent with %s: %v", pkg, err)
		}

		got, err := exec.Command(agent).CombinedOutput()
		if err != nil {
			t.Fatalf("run the agent with %s: %v", pkg, err)
		}
		if string(got) != "60" {
			t.Errorf("%s.timeScale is %s, want 60", pkg, got)
		}
	}
}

func TestBuildAgentFailsWithoutTimeScale(t *testing.T) {
	dir := writeCheckout(t, "agent/enforce/probation", `const timeScale = "1"`)

	const want = "has no variable probation.timeScale"
	err := Scale(60).BuildAgent(t.Context(), dir, "scaled")
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("BuildAgent: got error %v, want one with %q", err, want)
	}
}
