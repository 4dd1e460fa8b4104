package signals

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// behaviorEnv makes the test binary act as a program that receives a signal.
const behaviorEnv = "MXSHIELD_TEST_BEHAVIOR"

func TestMain(m *testing.M) {
	switch os.Getenv(behaviorEnv) {
	case "blocked":
		runBlockedProgram()
	case "saving":
		runSavingProgram()
	default:
		os.Exit(m.Run())
	}
}

// runBlockedProgram has finished its work under DelayExit, and then hangs. The signal must terminate it.
func runBlockedProgram() {
	ctx := Context()
	release := DelayExit()
	release()
	fmt.Println("ready")

	<-ctx.Done()
	time.Sleep(time.Minute)
}

// runSavingProgram works under DelayExit for longer than the grace period. It must be allowed to finish.
func runSavingProgram() {
	ctx := Context()
	DelayExit()
	fmt.Println("ready")

	<-ctx.Done()
	time.Sleep(gracePeriod * 3 / 2)
}

func TestSignalEndsTheProgram(t *testing.T) {
	for _, tt := range []struct {
		behavior string
		signal   syscall.Signal
		want     string
	}{
		{"blocked", syscall.SIGTERM, "signal: terminated"},
		{"blocked", syscall.SIGINT, "signal: interrupt"},
		{"saving", syscall.SIGTERM, "exit status 0"},
	} {
		t.Run(tt.behavior+"/"+tt.signal.String(), func(t *testing.T) {
			t.Parallel()

			cmd := exec.CommandContext(t.Context(), "/proc/self/exe")
			cmd.Env = append(os.Environ(), behaviorEnv+"="+tt.behavior)
			out, err := cmd.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}

			// The program prints a line once it handles signals.
			if _, err := out.Read(make([]byte, 10)); err != nil {
				t.Fatal(err)
			}
			if err := cmd.Process.Signal(tt.signal); err != nil {
				t.Fatal(err)
			}
			_ = cmd.Wait()

			got := cmd.ProcessState.String()
			// A shell starts its background jobs with SIGINT ignored, and child processes inherit that.
			wasIgnored := tt.signal == syscall.SIGINT && got == "exit status 130"
			if got != tt.want && !wasIgnored {
				t.Errorf("the program ended with %q, want %q", got, tt.want)
			}
		})
	}
}
