//go:build linux

package e2e

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/mxshield/mxshield/scripts/testenv"
)

// A loopDisk is a new ext4 file system in a temporary file. While it is frozen, all writes to it block.
type loopDisk struct {
	t        *testing.T
	dir      string
	commands io.Writer     // the input of loopDiskScript
	replies  *bufio.Reader // its output: an empty line for each completed step
}

// loopDiskScript mounts the image $1 on $2 and runs fsfreeze with each option that it reads. It thaws and unmounts the
// file system at the end of its input, and therefore also if the test process is killed.
const loopDiskScript = `
trap '' PIPE
mkfs.ext4 -q -E lazy_itable_init=0 -N 1024 "$1" >&2 && mount -o loop "$1" "$2" || exit
echo
while read -r option && fsfreeze "$option" "$2"; do echo; done
fsfreeze --unfreeze "$2" 2>/dev/null
umount --lazy "$2"
`

// newLoopDisk mounts a file system of size bytes until the test ends. It skips the test without loop devices.
func newLoopDisk(t *testing.T, size int64) *loopDisk {
	t.Helper()
	testenv.Require(t, testenv.Program("mkfs.ext4"), testenv.Program("fsfreeze"), testenv.Program("losetup"))
	// In a container, the device file of a free loop device may be missing.
	err := exec.Command("sh", "-c", `test -w "$(losetup --find)"`).Run()
	testenv.Require(t, testenv.Feature("a loop device", err))

	top, err := os.MkdirTemp("", "mxshield-disk-") // other users cannot enter t.TempDir
	mustSucceed(t, err)
	t.Cleanup(func() { os.RemoveAll(top) })

	d := &loopDisk{t: t, dir: filepath.Join(top, "mnt")}
	image := filepath.Join(top, "image")
	mustSucceed(t, os.Chmod(top, 0o755))
	mustSucceed(t, os.Mkdir(d.dir, 0o755))
	mustSucceed(t, os.WriteFile(image, nil, 0o600))
	mustSucceed(t, os.Truncate(image, size))

	cmd := exec.Command("sh", "-c", loopDiskScript, "sh", image, d.dir)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // Ctrl-C must not reach the script
	in, err := cmd.StdinPipe()
	mustSucceed(t, err)
	out, err := cmd.StdoutPipe()
	mustSucceed(t, err)
	mustSucceed(t, cmd.Start())
	t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("unmount %s: %v", d.dir, err)
		}
	})

	// The script prints an empty line once it has mounted the file system.
	d.commands = in
	d.replies = bufio.NewReader(out)
	if _, err := d.replies.ReadString('\n'); err != nil {
		t.Fatalf("mount ext4 on a loop device: %v", err)
	}
	return d
}

// moveStateTo changes the config so that the state directory is on d.
func (r *rig) moveStateTo(d *loopDisk) {
	r.t.Helper()
	path := filepath.Join(r.dir, "conf.yaml")
	config := strings.Replace(readFile(r.t, path), r.dir+"/state.db", d.dir+"/state.db", 1)
	mustSucceed(r.t, os.WriteFile(path, []byte(config), 0o644))
	if r.binDir == binDir { // other builds of the agent run as root
		mustSucceed(r.t, os.Chown(d.dir, agentUID, agentUID))
	}
}

// freeze blocks all writes until the returned function is called.
func (d *loopDisk) freeze() (thaw func()) {
	d.fsfreeze("--freeze")
	return sync.OnceFunc(func() { d.fsfreeze("--unfreeze") })
}

// fsfreeze has loopDiskScript run fsfreeze with the option, and waits until it has finished.
func (d *loopDisk) fsfreeze(option string) {
	fmt.Fprintln(d.commands, option)
	if _, err := d.replies.ReadString('\n'); err != nil {
		d.t.Errorf("fsfreeze %s %s failed", option, d.dir)
	}
}
