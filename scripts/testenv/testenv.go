// Package testenv probes what tests need from the machine, and skips a test if something is missing.
//
// The message of a skip has the form "needs WHAT (REMEDY): DETAILS", by which make test groups the skipped tests. With
// MXSHIELD_TEST_STRICT=1, a test fails instead, unless it only needs more time.
//
// A test program that imports this package also gets the fixed environment of package hermetic.
package testenv

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"testing"

	"github.com/mxshield/mxshield/scripts/internal/releases"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// A Requirement is something without which a test cannot run.
type Requirement struct {
	name, remedy string
	probe        func() error
	isOptional   bool // even a strict run skips the test
}

var (
	// Root is the privilege to own files and to run processes as any user, which root has in a plain container.
	Root = Requirement{name: "root", remedy: "sudo make test", probe: sync.OnceValue(probeRoot)}

	// Kernel includes Root, and adds the privileges to create namespaces, mounts and BPF objects.
	Kernel = Requirement{
		name:   "kernel privileges",
		remedy: "sudo make test, on a host or in a privileged container",
		probe:  sync.OnceValue(probeKernel),
	}

	// History is git, and a repository with the commits of all releases.
	History = Requirement{
		name:   "the git history",
		remedy: "make test in a full clone",
		probe:  sync.OnceValue(probeHistory),
	}

	// Slow is met in .ci/run and in make soak. It is for slow variants of what make test covers.
	Slow = Requirement{
		name:       "more time",
		remedy:     "sudo make test-slow",
		probe:      probeVariables("MXSHIELD_TEST_SLOW", "MXSHIELD_TEST_LONG"),
		isOptional: true,
	}

	// Long is met in make soak. It is for tests that take minutes.
	Long = Requirement{
		name:       "minutes",
		remedy:     "sudo make soak",
		probe:      probeVariables("MXSHIELD_TEST_LONG"),
		isOptional: true,
	}
)

// Program requires a program in PATH.
func Program(name string) Requirement {
	probe := func() error {
		_, err := exec.LookPath(name)
		return err
	}
	return Requirement{name: name, remedy: "install it", probe: probe}
}

// Packages requires that the lab has obtained Debian's packages. err is the result of that attempt.
func Packages(err error) Requirement {
	return Requirement{
		name:   "Debian's packages",
		remedy: "sudo make test, on Debian or Ubuntu with a network",
		probe:  func() error { return err },
	}
}

// Feature requires something that a test can probe only by using it. err is the result of that attempt.
func Feature(name string, err error) Requirement {
	return Requirement{name: name, remedy: "go test -v shows the cause", probe: func() error { return err }}
}

// IsMet reports whether the machine meets the requirement.
func (r Requirement) IsMet() bool { return r.probe() == nil }

// Require ends the test unless all requirements are met.
func Require(t testing.TB, requirements ...Requirement) {
	t.Helper()
	for _, r := range requirements {
		err := r.probe()
		if err == nil {
			continue
		}

		if os.Getenv("MXSHIELD_TEST_STRICT") != "" && !r.isOptional {
			t.Fatalf("needs %s, and MXSHIELD_TEST_STRICT forbids a skip: %v", r.name, err)
		}
		t.Skipf("needs %s (%s): %v", r.name, r.remedy, err)
	}
}

// probeVariables returns a probe that succeeds if any of the environment variables is set.
func probeVariables(names ...string) func() error {
	return func() error {
		for _, name := range names {
			if os.Getenv(name) != "" {
				return nil
			}
		}
		return errors.New(names[0] + " is not set")
	}
}

func probeHistory() error {
	firstRelease := releases.Commit("0.1.0")
	out, err := exec.Command("git", "cat-file", "-e", firstRelease+"^{commit}").CombinedOutput()
	if err != nil {
		return fmt.Errorf("git cat-file: %w: %s", err, bytes.TrimSpace(out))
	}
	return nil
}
