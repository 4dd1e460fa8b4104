//go:build linux

package e2e

import (
	"net/netip"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// This file tests the agent with a real Docker Engine, on the host and in its image.

// mailContainer is the name that docker-mailserver gives its container.
const mailContainer = "mailserver"

// The scripts of the tests in this file.
const (
	// printContainerLogsScript prints the end of the log of each container.
	printContainerLogsScript = "for name in $(docker ps -aq); do docker logs --tail 30 $name; done"

	// mountDockerDataScript makes the directory $0 appear as /var/lib/docker, and then runs the command in its
	// arguments. It needs its own mount namespace.
	mountDockerDataScript = `mount -t tmpfs tmpfs /var/lib
mkdir /var/lib/docker
mount --bind "$0" /var/lib/docker
exec "$@"`

	// exportImageScript runs in the repository. It builds the image into $0/image, and copies the Compose example and
	// the inputs of the Containerfile to $0.
	exportImageScript = `make -s -o pages image PACKAGES="$0/image"
cp --parents scripts/package/Containerfile LICENSE bin/mxshield-agent bin/mxshieldctl "$0"
cp scripts/package/compose.yaml "$0"`

	// startComposeScript loads the image, creates a cluster key and a config that uses it, and starts the Compose
	// example.
	startComposeScript = `docker load -i image/*.tar
docker compose run --rm mxshield mxshieldctl cluster key new /etc/mxshield/cluster.key
echo 'cluster: {key_file: /etc/mxshield/cluster.key}' >mxshield/config/mxshield.yaml
docker compose up -d`

	// switchToContainerfileScript replaces the image with one that is built from the Containerfile, turns the filter
	// on, and starts the Compose example again.
	switchToContainerfileScript = `docker rmi localhost/mxshield
docker build -f scripts/package/Containerfile -t localhost/mxshield .
docker compose run --rm mxshield mxshieldctl on
docker compose up -d`
)

// A dockerRig is a mail host on which Docker runs.
type dockerRig struct {
	*rig
	docker *lab.Docker
}

func newDockerRig(t *testing.T) *dockerRig {
	t.Helper()
	testenv.Require(t, testenv.Long)
	postfixRoot := requireRootFS(t, lab.KindPostfix)
	root := requireRootFS(t, lab.KindDocker)

	r := &dockerRig{rig: newRigWithoutMTA(t, "")}
	docker, err := lab.StartDocker(t.Context(), r.host, root, postfixRoot, filepath.Join(r.dir, "docker"))
	if err != nil {
		t.Fatal(err)
	}
	r.docker = docker

	t.Cleanup(func() {
		if t.Failed() {
			out, _ := r.docker.Run("sh", "-c", printContainerLogsScript)
			t.Logf("the logs of the containers:\n%s", out)
		}
	})
	return r
}

// shell runs a script beside the engine, in its shared directory, and returns the output.
func (r *dockerRig) shell(script string) string {
	r.t.Helper()
	out, err := r.docker.Run("sh", "-ec", "cd /shared\n"+script)
	if err != nil {
		r.t.Fatalf("run %q: %v\n%s", script, err, out)
	}
	return string(out)
}

// runPostfix starts Postfix in a container on a Docker network, with trusted as mynetworks, and waits until it works.
func (r *dockerRig) runPostfix(network string, trusted netip.Prefix) {
	r.t.Helper()
	options := lab.Options{MyNetworks: []netip.Prefix{trusted}}
	if err := r.docker.StartPostfix(mailContainer, network, options); err != nil {
		r.t.Fatal(err)
	}
	r.awaitDelivery()
}

func (r *dockerRig) deliversMail() bool {
	return r.sendMail(lab.Legitimate4, mxAddr, lab.LegitimateOptions{}).Accepted == 1
}

func (r *dockerRig) awaitDelivery() {
	r.t.Helper()
	r.eventually("Postfix accepts mail", r.deliversMail)
}

// awaitNoSessions waits until Postfix has begun and ended a session with each client.
func (r *dockerRig) awaitNoSessions(clients ...netip.Addr) {
	r.t.Helper()
	r.eventually("Postfix has no session of an attacker left", func() bool {
		log := r.shell("docker logs " + mailContainer)
		for _, a := range clients {
			if !strings.Contains(log, "disconnect from unknown["+a.String()+"]") {
				return false
			}
		}
		return true
	})
}

// TestAgentProtectsPostfixInDocker runs the unprivileged agent on the host, without a logs setting. Each round has more
// attackers than Postfix has processes.
func TestAgentProtectsPostfixInDocker(t *testing.T) {
	r := newDockerRig(t)
	trusted := netip.MustParsePrefix("203.0.113.128/25")
	trustedLater := netip.MustParsePrefix("203.0.113.64/26")
	r.runPostfix("bridge", trusted)

	// The agent sees Docker's data directory at its usual path.
	r.serveHookSocket("")
	r.commandPrefix = append(r.commandPrefix, "sh", "-ec", mountDockerDataScript, r.docker.DataDir())
	r.start()

	const perRound = 110 // Postfix has 100 processes
	attackers := lab.Sources(lab.Attack4, 3*perRound)
	rounds := slices.Collect(slices.Chunk(attackers, perRound))
	r.expectProtection("the first container", rounds[0], trusted)

	r.shell("docker restart " + mailContainer)
	r.awaitDelivery()
	r.expectProtection("the restarted container", rounds[1], trusted)

	// The default network has no IPv6, so docker-proxy forwards IPv6 connections from the gateway's address.
	const hidden = "hidden behind the container network's gateway"
	expectLacks(t, "warnings after attacks over IPv4", r.warnings(), hidden)
	attacker6 := lab.Sources(lab.Attack6, 1)[0]
	r.attackAndLinger(attacker6, mxAddr6)
	r.awaitWarning(hidden)

	// On a network with IPv6, the agent sees those clients too.
	r.shell("docker rm --force " + mailContainer)
	r.shell("docker network create --ipv6 --subnet fd00:25::/64 dual-stack")
	r.runPostfix("dual-stack", trustedLater)
	r.expectProtection("the recreated container", rounds[2], trustedLater)
	r.attackAndLinger(attacker6, mxAddr6)
	r.awaitBlock(attacker6)
	expectLacks(t, "warnings on a network with IPv6", r.warnings(), hidden)
	if r.isNeverBlocked(trusted.Addr().Next()) {
		t.Error("mynetworks of the removed container is still exempt")
	}
}

// expectProtection attacks Postfix, and checks that the attackers' sessions are closed, that legitimate mail is
// accepted, and that the agent uses the container's settings, in which trusted is mynetworks.
func (r *dockerRig) expectProtection(container string, attackers []netip.Addr, trusted netip.Prefix) {
	r.t.Helper()
	r.t.Log("attacking " + container)
	r.attackInBatches(attackers)

	r.awaitNoSessions(attackers...)
	if !r.deliversMail() {
		r.t.Errorf("%s does not accept legitimate mail", container)
	}
	r.eventually("mynetworks is exempt", func() bool { return r.isNeverBlocked(trusted.Addr().Next()) })
	if s := r.status(); len(s.Containers) != 1 || !s.Containers[0].Settings {
		r.t.Errorf("containers are %+v, want only %s with its settings; notes: %q", s.Containers, container, s.Notes)
	}
}

// TestImageProtectsPostfixInDocker follows the manual: it loads the image, starts the Compose example, rotates the
// cluster key, breaks the config, and removes the filter.
func TestImageProtectsPostfixInDocker(t *testing.T) {
	r := newDockerRig(t)

	// Other tests read bin too, so leave it to buildPackages to write the programs and man pages there.
	if _, err := buildPackages(); err != nil {
		t.Fatal(err)
	}
	build := exec.Command("sh", "-ec", exportImageScript, r.docker.SharedDir())
	build.Dir = "../.."
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("make image: %v\n%s", err, lastBytes(out, 2000))
	}

	// The Compose example starts beside Postfix.
	r.runPostfix("bridge", netip.MustParsePrefix("203.0.113.128/25"))
	r.shell(startComposeScript)
	r.eventually("the agent uses Postfix's settings", func() bool {
		out, _ := r.docker.Run("docker", "exec", "mxshield", "mxshieldctl", "why", "203.0.113.129")
		return strings.Contains(string(out), "mynetworks")
	})

	// The agent blocks an attacker, and the commands work in the image.
	attacker := netip.MustParseAddr("198.18.0.1")
	r.attackAndLinger(attacker, mxAddr)
	r.eventually("the attacker is dropped", func() bool { return r.connectTimesOut(attacker, mxAddr) })
	r.awaitNoSessions(attacker)
	if !r.deliversMail() {
		t.Error("legitimate mail is not accepted")
	}
	expectContains(t, "status", r.shell("docker exec mxshield mxshieldctl status"), "Postfix settings in use")

	r.shell("docker exec mxshield mxshield-agent check")
	r.rotateKeyInImage()

	// The agent starts with a misspelled key in its config, and can still be turned off.
	r.shell("echo 'dry_rnu: true' >>mxshield/config/mxshield.yaml; docker restart mxshield")
	r.awaitImageStatus("using the last valid config")
	r.shell("docker exec mxshield mxshieldctl off")
	r.eventually("off takes effect despite the invalid config", func() bool {
		return !r.connectTimesOut(attacker, mxAddr)
	})
	r.shell("docker exec mxshield mxshieldctl on")

	// The filter outlasts the container, and the hints name only commands of Docker.
	r.shell("docker compose down")
	offline := r.shell("docker compose run --rm mxshield mxshieldctl status 2>&1 || true")
	expectContains(t, "status without an agent", offline, "`docker logs mxshield`")
	expectLacks(t, "status without an agent", offline, "systemctl", "journalctl")

	if !r.connectTimesOut(attacker, mxAddr) {
		t.Error("the block ended with the container")
	}

	// The command from the manual removes the filter.
	const remove = "docker compose run --rm mxshield mxshieldctl off --purge"
	if !strings.Contains(readFile(t, "../../ctl/manual/containers.md"), remove) {
		t.Errorf("the manual does not have the command %q", remove)
	}
	r.shell(remove)
	r.eventually("the attacker can connect", func() bool { return !r.connectTimesOut(attacker, mxAddr) })
	expectLacks(t, "pins after off --purge", r.shell("ls /sys/fs/bpf"), "mxshield")

	// The image from the Containerfile takes over the state, and with it the block.
	r.shell(switchToContainerfileScript)
	r.eventually("the attacker is dropped again", func() bool { return r.connectTimesOut(attacker, mxAddr) })
	r.awaitImageStatus("using the last valid config")

	// The hint for a setting that needs a restart names Docker's command.
	r.shell("echo 'dry_run: true' >mxshield/config/mxshield.yaml")
	r.awaitImageStatus("run `docker restart mxshield`")
}

// awaitImageStatus waits until the status of the agent in the image contains text.
func (r *dockerRig) awaitImageStatus(text string) {
	r.t.Helper()
	r.eventually("the status contains "+text, func() bool {
		out, err := r.docker.Run("docker", "exec", "mxshield", "mxshieldctl", "status")
		return err == nil && strings.Contains(string(out), text)
	})
}

// rotateKeyInImage replaces the cluster key of the agent in the image, and checks the key file on the host.
func (r *dockerRig) rotateKeyInImage() {
	r.t.Helper()
	const keyCommand = "docker exec mxshield mxshieldctl cluster key "
	r.shell(keyCommand + "new /etc/mxshield/new.key")
	r.shell(keyCommand + "add /etc/mxshield/new.key")

	list := r.shell(keyCommand + "list -o json")
	ids := regexp.MustCompile(`"id": *"(\w+)"`).FindAllStringSubmatch(list, -1) // the active key comes first
	if len(ids) != 2 {
		r.t.Fatalf("got %d keys, want 2:\n%s", len(ids), list)
	}

	oldID, newID := ids[0][1], ids[1][1]
	r.shell(keyCommand + "use " + newID)
	r.shell(keyCommand + "remove --force " + oldID) // --force skips the wait of 30 seconds
	if r.shell("cat mxshield/config/cluster.key") != r.shell("cat mxshield/config/new.key") {
		r.t.Error("after the rotation, cluster.key differs from new.key")
	}
}
