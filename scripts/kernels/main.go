//go:build linux

// Command kernels runs the kernel-dependent tests on other kernel versions and on arm64. It unpacks Debian's kernels,
// from 5.10 to the newest, into private root file systems (see scripts/lab; nothing is installed), boots each in QEMU,
// and prints how many tests passed, failed and were skipped. QEMU emulates igb, virtio_net and vmxnet3 NICs.
//
//	go run ./scripts/kernels [-kernels 5.10,6.1,arm64] [-run REGEXP] [-log-dir DIR]
//
// It needs root privileges to build the root file systems, one of which holds QEMU. The machines are fully emulated, so
// /dev/kvm is not needed, and each kernel keeps one CPU busy for about 25 minutes.
// DIR/KERNEL.log contains all test and kernel output, including the reasons for skipped tests. The exit status is 1 if
// a test failed or a machine did not finish.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

type kernel struct {
	name string
	kind lab.Kind
	arch *architecture
}

// kernels lists the tested kernels: the oldest that mxshield supports, one for each later Debian release, and one for
// arm64.
var kernels = []kernel{
	{"5.10", lab.KindLinux510, amd64},
	{"6.1", lab.KindLinux61, amd64},
	{"6.12", lab.KindLinux612, amd64},
	{"7", lab.KindLinux7, amd64},
	{"arm64", lab.KindLinux612ARM64, arm64},
}

// testedPackages lists the packages that use kernel interfaces that have changed since Linux 5.10, and this package,
// which has the test of the shipped programs.
var testedPackages = []string{
	"./bpf",
	"./bpf/internal/nic",
	"./bpf/internal/route",
	"./agent/enforce/sessions",
	"./agent/enforce/containers",
	"./scripts/kernels",
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context) error {
	var kernelList, runPattern, logDir string
	var timeout time.Duration
	var verbose bool
	flag.StringVar(&kernelList, "kernels", "", "comma-separated kernels to test, such as 5.10,arm64 (default: all)")
	flag.StringVar(&runPattern, "run", "", "run only the tests that match this regular expression, as in go test")
	flag.StringVar(&logDir, "log-dir", "bin/kernels", "directory for the logs")
	flag.DurationVar(&timeout, "timeout", 2*time.Hour, "time limit for each kernel")
	flag.BoolVar(&verbose, "v", false, "show the output of the virtual machines")
	flag.StringVar(&logDir, "keep", logDir, "alias for -log-dir")
	flag.DurationVar(&timeout, "limit", timeout, "alias for -timeout")
	flag.Parse()

	selected, err := selectKernels(kernelList)
	if err != nil {
		return err
	}
	qemuRoot, err := lab.Root(ctx, lab.CacheDir(), lab.KindQEMU, func(s string) { logProgress("QEMU: %s", s) })
	if err != nil {
		return err
	}

	tmp, err := os.MkdirTemp("", "mxshield-kernels-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	if err := os.MkdirAll(logDir, 0o755); err != nil {
		return err
	}

	// Build the binaries once for each architecture.
	binDirs := map[*architecture]string{}
	for _, k := range selected {
		if binDirs[k.arch] == "" {
			logProgress("building the tests and programs for %s", k.arch.goarch)
			binDirs[k.arch] = filepath.Join(tmp, k.arch.goarch)
			if err := buildBinaries(ctx, k.arch, binDirs[k.arch]); err != nil {
				return err
			}
		}
	}

	var reports []kernelReport
	for _, k := range selected {
		logProgress("%s: building the virtual machine", k.name)
		machine := virtualMachine{
			arch:       k.arch,
			qemuRoot:   qemuRoot,
			binDir:     binDirs[k.arch],
			runPattern: runPattern,
			timeout:    timeout,
			logPath:    filepath.Join(logDir, k.name+".log"),
			initrdPath: filepath.Join(tmp, "initrd"),
			verbose:    verbose,
		}
		report := machine.test(ctx, k)
		reports = append(reports, report)
		if ctx.Err() != nil {
			break
		}

		for _, name := range report.testsWith(failed) {
			logProgress("%s: FAIL %s", report.kernel, name)
		}
		if report.err != nil {
			logProgress("%s: %v", report.kernel, report.err)
		}
	}

	fmt.Print(formatSummary(reports))
	for _, report := range reports {
		if report.err != nil || report.count(failed) > 0 {
			return fmt.Errorf("some tests failed or did not finish; see the logs in %s", logDir)
		}
	}
	return ctx.Err()
}

// test builds the initramfs for a kernel, and runs the tests on it.
func (m *virtualMachine) test(ctx context.Context, k kernel) kernelReport {
	root, err := lab.Root(ctx, lab.CacheDir(), k.kind, func(s string) { logProgress("%s: %s", k.name, s) })
	if err != nil {
		return kernelReport{kernel: k.name, err: err}
	}
	version, imagePath, err := findKernel(root)
	if err != nil {
		return kernelReport{kernel: k.name, err: err}
	}
	m.kernelPath = imagePath
	if err := m.buildInitramfs(root, version); err != nil {
		return kernelReport{kernel: version, err: err}
	}

	logProgress("%s: running", version)
	start := time.Now()
	results, err := m.run(ctx)
	return kernelReport{kernel: version, results: results, duration: time.Since(start), err: err}
}

func logProgress(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

// selectKernels returns the kernels in a comma-separated list of names, or all kernels if the list is empty.
func selectKernels(list string) ([]kernel, error) {
	if list == "" {
		return kernels, nil
	}

	names := strings.Split(list, ",")
	var known []string
	var selected []kernel
	for _, k := range kernels {
		known = append(known, k.name)
		if slices.Contains(names, k.name) {
			selected = append(selected, k)
		}
	}

	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("unknown kernel %q; use one of %s", name, strings.Join(known, ", "))
		}
	}
	return selected, nil
}

// buildBinaries builds the test binaries in dir, and mxshield's programs with the make target that the packages use.
// All are statically linked, because the initramfs has no libraries.
func buildBinaries(ctx context.Context, arch *architecture, dir string) error {
	buildPrograms := []string{"make", "-s", "build", "BIN=" + dir}
	buildTests := []string{"go", "test", "-c", "-trimpath", "-vet=off", "-ldflags", "-s -w", "-o", dir + "/"}

	for _, args := range [][]string{buildPrograms, append(buildTests, testedPackages...)} {
		cmd := exec.CommandContext(ctx, args[0], args[1:]...)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOARCH="+arch.goarch)
		if text, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%s for %s: %w: %s", strings.Join(args, " "), arch.goarch, err, text)
		}
	}
	return nil
}

// kernelReport holds the test results for one kernel, which form one row of the summary table.
type kernelReport struct {
	kernel   string
	results  []testResult
	duration time.Duration
	err      error
}

func (r kernelReport) count(s testStatus) int { return len(r.testsWith(s)) }

// testsWith returns the names of the tests that have the given status.
func (r kernelReport) testsWith(s testStatus) (names []string) {
	for _, result := range r.results {
		if result.status == s {
			names = append(names, result.name)
		}
	}
	return names
}

// formatSummary returns a Markdown table with a row such as "| 6.1.0 | 120 | 0 | 3 | 24.5 |" for each kernel.
func formatSummary(rows []kernelReport) string {
	var b strings.Builder
	b.WriteString("| kernel | passed | failed | skipped | minutes |\n|---|---|---|---|---|\n")
	for _, r := range rows {
		fmt.Fprintf(&b, "| %s | %d | %d | %d | %.1f |",
			r.kernel, r.count(passed), r.count(failed), r.count(skipped), r.duration.Minutes())
		if r.err != nil {
			firstLine, _, _ := strings.Cut(r.err.Error(), "\n")
			fmt.Fprintf(&b, " incomplete: %s |", strings.ReplaceAll(firstLine, "|", "/"))
		}
		b.WriteString("\n")
	}
	return b.String()
}

var errIncompleteRun = errors.New("the virtual machine stopped before the tests finished")
