//go:build long

package kubernetes

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/quern-io/quern/internal/test/rig/nodeproc"
	"github.com/quern-io/quern/internal/test/rig/testcert"
	"github.com/quern-io/quern/internal/test/rig/testservice"
)

const kubeconfig = `
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: test}}]
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", certificate-authority: server.crt}}]
users: [{name: test, user: {token: secret}}]
`

// restricted applies the strictest level of Pod Security to every namespace.
const restricted = `
apiVersion: apiserver.config.k8s.io/v1
kind: AdmissionConfiguration
plugins:
  - name: PodSecurity
    configuration:
      apiVersion: pod-security.admission.config.k8s.io/v1
      kind: PodSecurityConfiguration
      defaults: {enforce: restricted, warn: restricted}
`

// prelude turns warnings into errors. No container runs, so a command that waits for pods ends once they exist.
const prelude = `
quern() { "$QUERN" "$@"; }
real() { "$KUBECTL" --warnings-as-errors "$@"; }
kubectl() {
	case $3 in
	rollout) real "$1" "$2" wait "$5" --for=jsonpath={.status.replicas}=3 --timeout=2m ;;
	wait) real "$1" "$2" wait "$4" --for=jsonpath={.status.active}=1 --timeout=2m || exit ;;
	exec) real "$1" "$2" get pod "$4" ;;
	*) real "$@" ;;
	esac
}
`

// TestAPIServer runs the manual's listings against Kubernetes' own API server and controllers.
func TestAPIServer(t *testing.T) {
	needNamespaces(t)
	dir := t.TempDir()
	kubectl := find(t, "kubectl", "kubernetes")
	env := []string{"PATH=" + os.Getenv("PATH"), "HOME=" + dir, "KUBECONFIG=" + filepath.Join(dir, "kubeconfig"), "KUBECTL=" + kubectl, "QUERN=" + buildStarter(t)}
	ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
	defer cancel()
	command := func(program string, args ...string) *exec.Cmd {
		cmd := exec.CommandContext(ctx, program, args...)
		cmd.Dir = dir
		cmd.Env = env
		cmd.WaitDelay = patience
		return cmd
	}
	start := func(program string, args ...string) {
		p, err := nodeproc.Run(command(program, args...), "")
		must(t, err)
		supervise(t, program, p)
	}
	for name, text := range map[string]string{
		"kubeconfig":              kubeconfig,
		"admission.yaml":          restricted,
		"tokens.csv":              "secret,test,test,system:masters\n",
		"kubernetes.yaml":         read(t, manifest),
		"kubernetes-restore.yaml": read(t, restoreManifest),
	} {
		write(t, filepath.Join(dir, name), text)
	}
	cert, key := testcert.New(t, "test").Issue(t, "127.0.0.1").Write(t, dir, "server")

	server := find(t, "kube-apiserver", "kubernetes")
	testservice.Used(t, "kube-apiserver", output(t, command(server, "--version")))
	start(find(t, "etcd", "kubernetes"))
	start(server, "--etcd-servers=http://127.0.0.1:2379", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
		"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/24", "--tls-cert-file="+cert, "--tls-private-key-file="+key,
		"--service-account-issuer=test", "--service-account-key-file="+cert, "--service-account-signing-key-file="+key,
		"--token-auth-file=tokens.csv", "--admission-control-config-file=admission.yaml")
	await(t, "the API server", func() error {
		if out, err := command(kubectl, "get", "--raw=/readyz").CombinedOutput(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		return nil
	})
	start(find(t, "kube-controller-manager", "kubernetes"), "--kubeconfig=kubeconfig", "--secure-port=0", "--leader-elect=false",
		"--controllers=statefulset,job,serviceaccount,garbagecollector")

	script := prelude
	for _, listing := range regexp.MustCompile("(?ms)^```sh\n(.*?)^```$").FindAllStringSubmatch(read(t, page), -1) {
		script += listing[1]
	}
	t.Log(output(t, command("bash", "-ec", script)))

	// The old volumes remain, and the restored one is among those of the new pods.
	for _, namespace := range []string{"polls", "polls-2"} {
		const want = "consul-quern-0 consul-quern-1 consul-quern-2 data-quern-0 data-quern-1 data-quern-2"
		if got := output(t, command(kubectl, "-n", namespace, "get", "pvc", "-o=jsonpath={.items[*].metadata.name}")); got != want {
			t.Errorf("%s has the volume claims %s, want %s", namespace, got, want)
		}
	}
	if out, _ := command(kubectl, "-n", "polls", "run", "plain", "--image=app:1").CombinedOutput(); !strings.Contains(string(out), "violates PodSecurity") {
		t.Errorf("the namespace is not restricted: %s", out)
	}
}
