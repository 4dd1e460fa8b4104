package hermetic

import (
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/mxshield/mxshield/scripts/internal/download"
)

const (
	childVariable = "HERMETIC_TEST_CHILD"
	proxySetting  = "https_proxy=http://127.0.0.1:9"
)

func printEnvironment(t *testing.T) {
	fmt.Printf("umask %03o\n", syscall.Umask(0))
	fmt.Println("hour", time.Unix(0, 0).Hour())
	fmt.Println("temporary", filepath.Join(t.TempDir(), "../.."))
	fmt.Println("downloads use the proxy:", slices.Contains(download.Environ(), proxySetting))
	for _, name := range []string{"TZ", "LC_ALL", "MXSHIELD_SOCKET", "MXSHIELD_TEST_SEED", "https_proxy"} {
		fmt.Printf("%s=%s\n", name, os.Getenv(name))
	}
}

func TestUserEnvironmentIsReplaced(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		printEnvironment(t)
		return
	}

	userDir := t.TempDir()
	settings := []string{
		"TZ=Pacific/Auckland", "LC_ALL=POSIX", "MXSHIELD_SOCKET=/run/other", "MXSHIELD_TEST_SEED=7", proxySetting,
	}
	kept := append([]string{"umask 077", "hour 12", "temporary " + userDir}, settings...)
	replaced := []string{
		"umask 022", "hour 0", "downloads use the proxy: true",
		"TZ=UTC", "LC_ALL=", "MXSHIELD_SOCKET=", "MXSHIELD_TEST_SEED=7", "https_proxy=",
	}
	if os.TempDir() == "/tmp" { // otherwise this machine's /tmp is unusable
		replaced = append(replaced, "temporary /tmp")
	}

	for keep, wantLines := range map[string][]string{"": replaced, "1": kept} {
		child := exec.Command("sh", "-c", `umask 077; exec "$@"`, "sh", os.Args[0], "-test.run=^"+t.Name()+"$")
		child.Env = []string{childVariable + "=1", keepVariable + "=" + keep}
		child.Env = append(child.Env, "TMPDIR="+userDir, "GOTMPDIR="+userDir)
		child.Env = append(child.Env, settings...)
		out, err := child.CombinedOutput()
		if err != nil {
			t.Fatalf("run the child: %v\n%s", err, out)
		}

		lines := strings.Split(string(out), "\n")
		for _, want := range wantLines {
			if !slices.Contains(lines, want) {
				t.Errorf("with %s=%s, the child printed %q, want the line %q", keepVariable, keep, lines, want)
			}
		}
	}
}

func TestVariablesOfProductAreRemoved(t *testing.T) {
	variableRE := regexp.MustCompile(`(?:[Gg]etenv|LookupEnv)\("(\w+)"|"(MXSHIELD_\w+)"`)
	found := 0
	checkFile := func(path string, _ fs.DirEntry, err error) error {
		isTestCode := strings.HasSuffix(path, "_test.go") || strings.HasSuffix(filepath.Dir(path), "test")
		if err != nil || isTestCode || filepath.Ext(path) != ".go" {
			return err
		}

		source, err := os.ReadFile(path)
		for _, match := range variableRE.FindAllStringSubmatch(string(source), -1) {
			found++
			if name := match[1] + match[2]; !isRemoved(name) {
				t.Errorf("%s reads %s, want that name in removedVariables", path, name)
			}
		}
		return err
	}

	for _, dir := range []string{"agent", "bpf", "ctl", "gossip"} {
		if err := filepath.WalkDir(filepath.Join("../../..", dir), checkFile); err != nil {
			t.Fatal(err)
		}
	}
	if found == 0 {
		t.Error("found no variables in the product's source, want some")
	}
}
