//go:build long

package kubernetes

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/quern-io/quern/internal/generate"
	"github.com/quern-io/quern/internal/sys/wake"
	"github.com/quern-io/quern/internal/test/rig/consulproc"
	"github.com/quern-io/quern/internal/test/rig/figure"
	"github.com/quern-io/quern/internal/test/rig/s3proc"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

// buildStarter builds the program of "quern new" within this module.
func buildStarter(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	must(t, os.CopyFS(dir, os.DirFS(starter)))
	for _, name := range []string{"main.go", "poll.go"} {
		must(t, os.Rename(filepath.Join(dir, name+".txt"), filepath.Join(dir, name)))
	}
	must(t, generate.Write(io.Discard, dir))
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	must(t, err)
	app := filepath.Join(dir, "app")
	output(t, exec.Command("go", append([]string{"build", "-o", app}, files...)...))
	return app
}

// polls is the number of keys that get votes.
const polls = 16

// A voter votes in each poll in turn through the pods' web ports, and repeats a vote until it is acknowledged.
type voter struct {
	*kubelet
	votes   atomic.Int64
	lastErr atomic.Pointer[error]
}

// begin votes in the background, until the returned function is called.
func (v *voter) begin() (stop func()) {
	ctx, cancel := context.WithCancel(v.t.Context())
	var voting sync.WaitGroup
	v.t.Cleanup(voting.Wait)
	v.lastErr.Store(new(error))
	voting.Go(func() {
		for wake.After(100*time.Millisecond, ctx.Done()) {
			err := v.vote()
			v.lastErr.Store(&err)
		}
	})
	return func() {
		cancel()
		voting.Wait()
	}
}

func (v *voter) vote() error {
	v.mu.Lock()
	pods := slices.Collect(maps.Values(v.pods))
	v.mu.Unlock()
	if len(pods) == 0 {
		return errors.New("no pod is running")
	}
	n := v.votes.Load()
	url := pods[rand.N(len(pods))].url("8080", fmt.Sprint("/api/Poll/Vote?key=", n%polls))
	got, err := v.request(v.client, http.MethodPost, url, `"yes"`, fmt.Sprintf("vote-%032d", n))
	if err != nil {
		return err
	}
	if want := strconv.FormatInt(n/polls+1, 10); got != want {
		v.t.Errorf("poll %d has %s votes, want %s", n%polls, got, want)
	}
	v.votes.Add(1)
	return nil
}

// round waits until every poll has shown its count again.
func (v *voter) round() {
	v.t.Helper()
	goal := v.votes.Load() + polls + 1
	await(v.t, "votes", func() error {
		if n := v.votes.Load(); n < goal {
			return errors.Join(fmt.Errorf("%d of %d", n, goal), *v.lastErr.Load())
		}
		return nil
	})
}

// agent is the address of a pod's own sidecar.
const agent = "http://127.0.0.1:8500"

// settle waits until Consul has three voters, and returns how long that took.
func (k *kubelet) settle() time.Duration {
	k.t.Helper()
	began := time.Now()
	await(k.t, "Consul's voters", func() error {
		got, err := k.request(k.pods[0], http.MethodGet, agent+"/v1/operator/raft/configuration", "", "")
		if err == nil && (strings.Count(got, `"Voter":true`) != 3 || strings.Contains(got, `"Voter":false`)) {
			return errors.New(got)
		}
		return err
	})
	return time.Since(began)
}

func TestPods(t *testing.T) {
	needNamespaces(t)
	consul := find(t, "consul", "consul")
	version, _, _, err := consulproc.Version(t.Context(), consul)
	must(t, err)
	testservice.Used(t, "consul", version)
	app := buildStarter(t)
	bucket := s3proc.Start(t)
	for _, family := range []string{"IPv4", "IPv6"} {
		t.Run(family, func(t *testing.T) {
			k := &kubelet{t: t, app: app, consul: consul, bucket: bucket, ipv6: family == "IPv6", namespace: "polls"}
			k.open()
			testPods(t, k)
		})
	}
}

func testPods(t *testing.T, k *kubelet) {
	v := &voter{kubelet: k}
	stop := v.begin()
	recovers := func(event string, limit time.Duration) {
		t.Helper()
		figure.Within(t, event, k.ready(), limit)
		k.settle()
		v.round()
	}
	command := func(args ...string) string {
		t.Helper()
		return k.exec(k.pods[0], k.set.Template.Spec.Containers[0], append([]string{"/app"}, args...)...)
	}
	k.create(0, 1, 2)
	recovers("start", 30*time.Second)
	t.Log(command("cluster", "status"))

	for _, i := range []int{2, 1, 0} {
		k.remove(k.terminate, i)
		k.create(i)
		figure.Within(t, "replaced", k.ready(), 10*time.Second)
		figure.Within(t, "voter-again", k.settle(), time.Duration(k.set.MinReady)*time.Second)
		v.round()
	}
	if k.ipv6 {
		return // the remaining steps use addresses in no other way
	}

	k.pods[0].kill() // containers that crash keep their pod's address
	k.start(k.pods[0])
	recovers("crashed", 10*time.Second)

	k.remove((*pod).kill, 1)
	v.round()
	k.create(1)
	recovers("killed", 90*time.Second)

	// A server must not leave while another is down. Consul 1.8 still needs both back, because it changes a
	// server's address by removing the server.
	k.remove((*pod).kill, 1)
	await(t, "Consul to notice", func() error {
		got, err := k.request(k.pods[2], http.MethodGet, agent+"/v1/agent/members", "", "")
		if err == nil && !strings.Contains(got, `"Status":4`) {
			return errors.New(got)
		}
		return err
	})
	sidecar := k.pods[2].consul
	k.remove(k.terminate, 2)
	if !strings.Contains(sidecar.Stdout(), "Shutdown without a Leave") {
		t.Error("the server has given up its vote")
	}
	k.create(2, 1)
	recovers("two-down", 2*time.Minute)

	k.remove((*pod).kill, 0, 1, 2)
	k.create(0, 1, 2)
	recovers("all-killed", time.Minute)

	k.create(3)
	recovers("added", 30*time.Second)

	k.remove(k.terminate, 0, 1, 2, 3)
	k.create(3, 2, 1, 0)
	recovers("all-replaced", time.Minute)

	k.remove(k.terminate, 0, 1, 2, 3)
	for i := range 4 {
		must(t, os.RemoveAll(filepath.Join(k.dir, k.namespace, fmt.Sprint("consul-quern-", i))))
	}
	k.create(0, 1, 2, 3)
	recovers("consul-lost", time.Minute)

	// The restore must have every vote, from the scheduled backup and the log alone.
	stop()
	k.remove(k.terminate, 0, 1, 2, 3)
	k.namespace = "polls-2"
	job := k.newPod("quern-0", readWorkload(t, restoreManifest, "Job").Template.Spec)
	t.Log(k.exec(job, job.spec.Containers[0]))
	k.create(2, 1, 0)
	defer v.begin()()
	recovers("restored", time.Minute)
	t.Log(command("grain", "resume"), command("backup"))
}
