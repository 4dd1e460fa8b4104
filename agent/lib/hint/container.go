package hint

import (
	"os"
	"strings"
)

// Adapt returns text with advice that works where the program runs. Messages are written for the systemd service. In
// the container image, Adapt replaces their commands and settings with those of the container runtime. Elsewhere it
// returns text unchanged. For example, "systemctl restart mxshield-agent" becomes "docker restart mxshield".
//
// The image sets MXSHIELD_CONTAINER to the name of the container. [Of], the agent's log and its status warnings are
// already adapted, so only advice that is printed directly needs a call.
func Adapt(text string) string {
	name := os.Getenv("MXSHIELD_CONTAINER")
	if name == "" {
		return text
	}

	runtime := "docker"
	if os.Getenv("container") == "podman" { // Podman sets this variable in its containers
		runtime = "podman"
	}

	for _, advice := range containerAdvice {
		if strings.Contains(text, advice.onHost) {
			replacement := strings.NewReplacer("RUNTIME", runtime, "NAME", name).Replace(advice.inImage)
			text = strings.ReplaceAll(text, advice.onHost, replacement)
		}
	}
	return text
}

// containerAdvice lists the replacements of Adapt in the order in which they are applied. RUNTIME stands for docker or
// podman, and NAME for the name of the container.
//
// No replacement may contain a text to be replaced, because a hint is adapted by both the agent and mxshieldctl.
var containerAdvice = []struct{ onHost, inImage string }{
	{
		"systemctl stop mxshield-agent; mxshieldctl off --purge",
		"RUNTIME stop NAME; then run `mxshieldctl off --purge` in a new container " +
			"(see `mxshieldctl manual containers`)",
	},
	{"systemctl start mxshield-agent", "RUNTIME start NAME"},
	{"systemctl stop mxshield-agent", "RUNTIME stop NAME"},
	{"systemctl restart mxshield-agent", "RUNTIME restart NAME"},
	{"systemctl reload mxshield-agent", "RUNTIME restart NAME"},
	{"systemctl status mxshield-agent", "RUNTIME ps --all"},
	{"systemctl set-property mxshield-agent CPUWeight=1000", "RUNTIME update --cpu-shares 10240 NAME"},
	{"journalctl -u mxshield-agent", "RUNTIME logs NAME"},
	{"`journalctl -u 'mxshield-watch@*'`", "the output of `mxshieldctl watch`"},
	{"stop them with `systemctl stop 'mxshield-watch@*'`", "stop each `mxshieldctl watch` process"},
	{
		"run `systemctl edit mxshield-agent` to set it for the service",
		"add it to the container's environment, and recreate the container",
	},
	{
		"start mxshield-hook.socket, or make the agent's user the owner of the key file",
		"mount the key file's directory without `:ro`, and make root the owner of the file",
	},
	{
		"run the command with sudo",
		"make root the owner of the file and its directory on the host",
	},
	{
		"make the agent's user the owner of the file, or grant CAP_DAC_READ_SEARCH as the packaged systemd unit does",
		"make root the owner of the file and its directory on the host",
	},
	{
		"install systemd, or configure the mail server to write a log file",
		"the image cannot read the journal; use a log file, or the log driver json-file or k8s-file",
	},
	{
		"set AmbientCapabilities=CAP_BPF CAP_NET_ADMIN CAP_PERFMON in the systemd unit",
		"give the container the capabilities BPF, NET_ADMIN and PERFMON",
	},
	{
		", or set RequiresMountsFor=/sys/fs/bpf in the systemd unit",
		" on the host unless it is mounted there, and give the container the volume /sys/fs/bpf:/sys/fs/bpf",
	},
	{
		"check whether a container, user namespace,",
		"add SYS_ADMIN if the seccomp profile requires it for BPF, as Podman's does on Debian 12; " +
			"otherwise check whether a user namespace,",
	},
	{"set LimitMEMLOCK=infinity in the systemd unit", "set the container's memlock ulimit to -1"},
	{"raise LimitNOFILE in the systemd unit", "raise the container's nofile ulimit"},
	{"raise MemoryMax in the systemd unit", "raise the container's memory limit"},
}
