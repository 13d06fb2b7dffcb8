//go:build long

package kubernetes

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"go.yaml.in/yaml/v3"
	"golang.org/x/sys/unix"

	"github.com/quern-io/quern/internal/test/rig/clusterproc"
	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/s3proc"
)

// A workload is the specification of a StatefulSet or a Job.
type workload struct {
	Service  string `yaml:"serviceName"`
	MinReady int    `yaml:"minReadySeconds"`
	Template struct{ Spec podSpec }
}

type podSpec struct {
	Grace      int         `yaml:"terminationGracePeriodSeconds"`
	Sidecars   []container `yaml:"initContainers"`
	Containers []container
	Security   struct {
		User int `yaml:"runAsUser"`
	} `yaml:"securityContext"`
}

type container struct {
	Name          string
	Command, Args []string
	Secrets       []any `yaml:"envFrom"`
	Env           []struct {
		Name, Value string
		From        map[string]map[string]string `yaml:"valueFrom"`
	}
	Mounts []map[string]string `yaml:"volumeMounts"`
}

func readWorkload(t *testing.T, path, kind string) workload {
	t.Helper()
	documents := yaml.NewDecoder(strings.NewReader(read(t, path)))
	for {
		var object struct {
			Kind string
			Spec workload
		}
		must(t, documents.Decode(&object))
		if object.Kind == kind {
			return object.Spec
		}
	}
}

// variables returns the settings of the form NAME=VALUE in a file.
func variables(t *testing.T, path string) map[string]string {
	t.Helper()
	all := make(map[string]string)
	for _, found := range regexp.MustCompile(`\b((?:QUERN|AWS)_\w+)=(\S+)`).FindAllStringSubmatch(read(t, path), -1) {
		all[found[1]] = found[2]
	}
	return all
}

// A kubelet runs the manifest's pods as processes. Only the test's goroutine changes it.
type kubelet struct {
	t           *testing.T
	app, consul string // the paths of the programs
	bucket      *s3proc.Server
	ipv6        bool
	namespace   string

	set     workload
	dir     string
	network clusterproc.Network
	sides   int // how many of the network's sides have been used
	client  *pod

	mu   sync.Mutex
	pods map[int]*pod // by ordinal; other goroutines read it under mu
}

type pod struct {
	name, ip     string
	side         int
	spec         podSpec
	consul, node *nodeproc.Process
}

// maxPods is the number of sides for which a network has addresses.
const maxPods = 31

// open creates the network, whose first side belongs to the test's own requests.
func (k *kubelet) open() {
	var err error
	k.network, err = clusterproc.Namespaces(maxPods)
	must(k.t, err)
	k.t.Cleanup(k.network.Close)
	k.set = readWorkload(k.t, manifest, "StatefulSet")
	k.dir = k.t.TempDir()
	k.createCredentials()
	k.pods = make(map[int]*pod)
	k.client = k.newPod("client", podSpec{})
}

// createCredentials runs the manual's command, and makes its files readable as those of the manifest's secret are.
func (k *kubelet) createCredentials() {
	command := regexp.MustCompile(`(?m)^quern (credentials .*)$`).FindStringSubmatch(read(k.t, page))[1]
	script := fmt.Sprintf("%q %s; chown -R 0:%d credentials/node; chmod 440 credentials/node/*", k.app, command, k.set.Template.Spec.Security.User)
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir = k.dir
	output(k.t, cmd)
}

// newPod returns a pod with an address that no pod has had.
func (k *kubelet) newPod(name string, spec podSpec) *pod {
	if k.sides == maxPods {
		k.t.Fatalf("too many pods: limit %d", maxPods)
	}
	k.sides++
	p := &pod{name: name, side: k.sides, spec: spec}
	p.ip, _, _ = strings.Cut(k.network.Listen(p.side), ":")
	if k.ipv6 {
		p.ip = fmt.Sprintf("fd00:10::%d", p.side)
		addr, err := netlink.ParseAddr(p.ip + "/64")
		must(k.t, err)
		addr.Flags = unix.IFA_F_NODAD
		link := &netlink.Device{Name: clusterproc.Peers.String()}
		k.network.Run(p.side, func() { err = netlink.AddrAdd(link, addr) })
		must(k.t, err)
	}
	return p
}

// create starts new pods on the volumes of their ordinals. A hosts file stands in for the headless service.
func (k *kubelet) create(ordinals ...int) {
	for _, i := range ordinals {
		p := k.newPod(fmt.Sprint("quern-", i), k.set.Template.Spec)
		k.mu.Lock()
		k.pods[i] = p
		k.mu.Unlock()
		hosts := ""
		for _, p := range k.pods {
			hosts += fmt.Sprintf("%s %s.%s\n", p.ip, p.name, k.set.Service)
		}
		write(k.t, filepath.Join(k.dir, "etc/hosts"), hosts)
		k.start(p)
	}
}

func (k *kubelet) start(p *pod) {
	p.consul = k.run(p, p.spec.Sidecars[0])
	p.node = k.run(p, p.spec.Containers[0])
}

func (p *pod) kill() {
	p.consul.Kill()
	p.node.Kill()
}

// terminate stops the node and then the sidecar, within the grace period.
func (k *kubelet) terminate(p *pod) {
	ctx, cancel := context.WithTimeout(k.t.Context(), time.Duration(p.spec.Grace)*time.Second)
	defer cancel()
	for _, process := range []*nodeproc.Process{p.node, p.consul} {
		if code, err := process.Stop(ctx); code != 0 || err != nil {
			k.t.Logf("a container of %s has ended with status %d: %v", p.name, code, err)
		}
	}
}

// remove ends pods at the same time. Packets to their addresses are lost afterwards.
func (k *kubelet) remove(end func(*pod), ordinals ...int) {
	var ending sync.WaitGroup
	for _, i := range ordinals {
		p := k.pods[i]
		k.mu.Lock()
		delete(k.pods, i)
		k.mu.Unlock()
		ending.Go(func() {
			end(p)
			if err := k.network.Cut(p.side, clusterproc.Everything); err != nil {
				k.t.Error(err)
			}
		})
	}
	ending.Wait()
}

// secret returns the manual's settings for backups, with the test's server.
func (k *kubelet) secret(p *pod) map[string]string {
	addr, err := k.network.Offer(p.side, clusterproc.Store, clusterproc.DialTo("tcp", strings.TrimPrefix(k.bucket.Endpoint, "http://")))
	must(k.t, err)
	env := variables(k.t, page)
	env["QUERN_BACKUP_DIR"] += "/" + k.t.Name()
	env["AWS_ENDPOINT_URL_S3"] = "http://" + addr
	env["AWS_ACCESS_KEY_ID"] = k.bucket.KeyID
	env["AWS_SECRET_ACCESS_KEY"] = k.bucket.KeySecret
	return env
}

// expand replaces each $(NAME), as Kubernetes does in variables, commands and arguments.
func expand(text string, env map[string]string) string {
	for name, value := range env {
		text = strings.ReplaceAll(text, "$("+name+")", value)
	}
	return text
}

// run starts a container.
func (k *kubelet) run(p *pod, c container) *nodeproc.Process {
	env := variables(k.t, starter+"Containerfile")
	env["PATH"] = "/image:/usr/bin:/usr/sbin:/bin:/sbin"
	if len(c.Secrets) > 0 {
		maps.Copy(env, k.secret(p))
	}
	fields := map[string]string{"metadata.name": p.name, "metadata.namespace": k.namespace, "status.podIP": p.ip}
	for _, v := range c.Env {
		env[v.Name] = expand(v.Value, env) + fields[v.From["fieldRef"]["fieldPath"]]
	}
	if c.Command == nil {
		c.Command = []string{"/app"}
	}
	cmd := exec.Command("unshare", "--mount", "sh", "-ec", k.confinement(p, c), c.Name)
	cmd.Dir = k.t.TempDir()
	cmd.SysProcAttr = nodeproc.EndWithParent()
	cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWPID
	for _, arg := range slices.Concat(c.Command, c.Args) {
		cmd.Args = append(cmd.Args, expand(arg, env))
	}
	for name, value := range env {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	var process *nodeproc.Process
	var err error
	k.network.Run(p.side, func() { process, err = nodeproc.Run(cmd, "") })
	must(k.t, err)
	supervise(k.t, fmt.Sprintf("%s of %s at %s", c.Name, p.name, p.ip), process)
	return process
}

// confinement returns a script that runs its arguments as the pod's user, who can write only to the container's
// volumes. As with fsGroup, a volume belongs to root and to the user's group.
func (k *kubelet) confinement(p *pod, c container) string {
	user := p.spec.Security.User
	script := fmt.Sprintf(`umask 022; chmod 755 .; mkdir etc image; touch app image/consul
		for dir in usr bin lib lib64 dev proc; do
			if [ -d /$dir ]; then mkdir $dir; mount --bind -r /$dir $dir; fi
		done
		mount --bind -r %q etc; mount --bind -r %q app; mount --bind -r %q image/consul
		`, filepath.Join(k.dir, "etc"), k.app, k.consul)
	for _, mount := range c.Mounts {
		if mount["name"] == "credentials" {
			script += fmt.Sprintf("mkdir .%s; mount --bind -r %q .%[1]s\n", mount["mountPath"], filepath.Join(k.dir, "credentials/node"))
			continue
		}
		volume := filepath.Join(k.dir, k.namespace, mount["name"]+"-"+p.name)
		must(k.t, os.MkdirAll(filepath.Join(volume, "lost+found"), 0o700))
		must(k.t, os.Chown(volume, 0, user))
		must(k.t, os.Chmod(volume, os.ModeSetgid|0o775))
		script += fmt.Sprintf("mkdir -p .%s; mount --bind %q .%[1]s\n", mount["mountPath"], volume)
	}
	return script + fmt.Sprintf(`exec chroot . setpriv --reuid=%d --regid=%[1]d --clear-groups --pdeathsig=KILL -- "$@"`, user)
}

// exec runs a command in a container, or else the container's own command, to its successful end.
func (k *kubelet) exec(p *pod, c container, command ...string) string {
	k.t.Helper()
	if command != nil {
		c.Command = command
	}
	ctx, cancel := context.WithTimeout(k.t.Context(), patience)
	defer cancel()
	process := k.run(p, c)
	if code, err := process.Wait(ctx); code != 0 || err != nil {
		k.t.Fatalf("%s %v: status %d: %v\n%s", c.Name, command, code, err, process.Stderr())
	}
	return process.Stdout()
}

func (p *pod) url(port, path string) string { return "http://" + net.JoinHostPort(p.ip, port) + path }

// request sends a request from a pod, and returns the body of a successful response.
func (k *kubelet) request(from *pod, method, url, body, idempotencyKey string) (string, error) {
	dial := func(_ context.Context, network, addr string) (conn net.Conn, err error) {
		k.network.Run(from.side, func() { conn, err = net.DialTimeout(network, addr, time.Second) })
		return conn, err
	}
	client := http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}
	r, err := http.NewRequest(method, url, strings.NewReader(body))
	if err != nil {
		return "", err
	}
	r.Header.Set("Content-Type", "application/json")
	if idempotencyKey != "" {
		r.Header.Set("Idempotency-Key", idempotencyKey)
	}
	response, err := client.Do(r)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %s: %s", url, response.Status, text)
	}
	return strings.TrimSpace(string(text)), err
}

// ready waits until all pods are ready, and returns how long that took.
func (k *kubelet) ready() time.Duration {
	k.t.Helper()
	began := time.Now()
	for _, p := range k.pods {
		await(k.t, p.name, func() error {
			select {
			case <-p.consul.Exited():
				k.t.Fatalf("the sidecar of %s has exited", p.name)
			case <-p.node.Exited():
				k.t.Fatalf("the node of %s has exited", p.name)
			default:
			}
			_, err := k.request(k.client, http.MethodGet, p.url("7412", "/readyz"), "", "")
			return err
		})
	}
	return time.Since(began)
}
