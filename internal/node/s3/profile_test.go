package s3

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
)

// setFiles writes the two AWS files into the home directory that setEnv has made.
func setFiles(t *testing.T, credentials, config string) {
	t.Helper()
	dir := filepath.Join(os.Getenv("HOME"), ".aws")
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	for name, content := range map[string]string{"credentials": credentials, "config": config} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

// signerOf sends some requests, and returns the key ID and the token of the last one, or the error.
func signerOf(t *testing.T, requests int) string {
	t.Helper()
	var signedBy atomic.Value
	b, err := openAt(t, httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, id, _ := strings.Cut(r.Header.Get("Authorization"), "Credential=")
		id, _, _ = strings.Cut(id, "/")
		signedBy.Store("<" + id + r.Header.Get("X-Amz-Security-Token") + ">")
		w.WriteHeader(http.StatusNoContent)
	})), "")
	for ; err == nil && requests > 0; requests-- {
		err = b.Delete(t.Context(), "key")
	}
	if revealsKey(err) {
		t.Errorf("the error reveals a key: %v", err)
	}
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(signedBy.Load())
}

// program is a setting that runs a program which prints the key P.
const program = `credential_process = echo '{"Version": 1, "AccessKeyId": "P", "SecretAccessKey": "hush #"}'` + "\n"

func TestProfileKeys(t *testing.T) {
	key := func(header, id string) string {
		return header + "\naws_access_key_id = " + id + "\naws_secret_access_key = hush\n"
	}
	plain := key("[default]", "A")
	for name, c := range map[string]struct{ env, credentials, config, want string }{
		"missing dotted name":     {"AWS_PROFILE=acme.staging", key("[acme]", "A"), "", "the profile acme.staging"},
		"empty dotted profile":    {"AWS_PROFILE=acme.staging", key("[acme]", "A") + "[acme.staging]\n", "", "no credentials"},
		"older variable":          {"AWS_DEFAULT_PROFILE=b", plain + key("[b]", "B"), "", "<B>"},
		"case of the name":        {"AWS_PROFILE=b", plain + key("[B]", "B"), "", "the profile b"},
		"key in config":           {"AWS_PROFILE=b", plain, key("[profile  b]", "B"), "<B>"},
		"quoted name":             {"AWS_PROFILE=b c", plain, key(`[profile "b c"]`, "B"), "<B>"},
		"no prefix in config":     {"AWS_PROFILE=b", plain, key("[b]", "B"), "[profile b]"},
		"prefix in credentials":   {"AWS_PROFILE=b", key("[profile b]", "B"), "", "[b]"},
		"files do not mix":        {"", plain, key("[default]", "B") + "aws_session_token = T", "<A>"},
		"half a key":              {"", "[default]\naws_access_key_id = A", key("[default]", "B"), "lacks"},
		"older token":             {"", plain + "aws_security_token = T==", "", "<AT==>"},
		"path with a tilde":       {"AWS_SHARED_CREDENTIALS_FILE=~/.aws/config", plain, key("[default]", "B"), "<B>"},
		"path with a variable":    {"AWS_CONFIG_FILE=$HOME/.aws/credentials", key("[profile default]", "B"), plain, "<B>"},
		"inherited settings":      {"", key("[DEFAULT]", "A") + "[default]", "", "<A>"},
		"nested key":              {"", plain + "s3 =\n  aws_access_key_id = B", "", "<A>"},
		"role":                    {"", plain, "[default]\nrole_arn = r\nsource_profile = default", "role_arn"},
		"single sign-on":          {"", plain, "[default]\nsso_session = s\nsso_account_id = 1", "sso_account_id"},
		"key before program":      {"", plain, "[default]\n" + program, "<A>"},
		"program with open quote": {"", "", plain + "credential_process = echo 'hush", "quote"},
		"broken header":           {"", plain + key("[b", "B"), "", "must be [PROFILE]"},
		"capitals and colons":     {"", "[default]\nAWS_ACCESS_KEY_ID: A\nAWS_SECRET_ACCESS_KEY=hush", "", "<A>"},
		"comments and quotes":     {"", "; x\n" + key("[default] # [x]", `"A" ; x`), "", "<A>"},
		"indented":                {"", strings.ReplaceAll(plain, "\n", " \n\t"), "", "<A>"},
		"byte order mark":         {"", "\ufeff" + plain, "", "<A>"},
		"carriage returns":        {"", strings.ReplaceAll(plain, "\n", "\r"), "", "carriage return"},
		"Windows line ends":       {"", strings.ReplaceAll(plain, "\n", "\r\n"), "", "<A>"},
		"comment signs in a key":  {"", plain + `aws_session_token = a#b;c"d\` + "\nregion = x", "", `<Aa#b;c"d\>`},
		"backtick":                {"", plain + "aws_session_token = `hush`x", "", "line 4 has a value that begins with a backtick"},
		"indented empty value":    {"", plain + "  region =\n  aws_session_token = hush", "", "line 4 is indented"},
		"header below nested":     {"", plain + "s3 =\n  a = b\n" + key("  [b]", "B"), "", "must not be indented"},
		"key before any header":   {"", "aws_session_token = T\n" + plain, "", "<A>"},
		"repeated section":        {"", plain + "[b]\n[default]\naws_session_token = T", "", "<AT>"},
		"UTF-16":                  {"", "\xff\xfe" + strings.Join(strings.Split(plain, ""), "\x00") + "\x00", "", "<A>"},
		"Latin-1 comment":         {"", "# caf\xe9\n" + plain, "", "0xe9 is not UTF-8"},
	} {
		setEnv(t, strings.FieldsFunc(c.env, func(r rune) bool { return r == '=' })...)
		setFiles(t, c.credentials, c.config)
		if got := signerOf(t, 1); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}

	setKey(t, "AWS_PROFILE", "missing")
	setFiles(t, "broken", "broken")
	if got := signerOf(t, 1); got != "<"+keyID+">" {
		t.Errorf("with files that are not needed: %s", got)
	}
}

func TestProfileLocation(t *testing.T) {
	const (
		config   = "[default]\nregion = north\nendpoint_url = http://a.invalid\n"
		services = "services = own\n[services own]\ns3 =\r\n  # comment\n\n  endpoint_url = http://s3.invalid\nsqs =\n  endpoint_url = http://sqs.invalid\n"
	)
	for _, c := range []struct{ env, credentials, config, want string }{
		{"", "", config, "http://a.invalid north"},
		{"", "[default]\nregion = south", config, "http://a.invalid south"},
		{"AWS_DEFAULT_REGION west", "", config, "http://a.invalid west"},
		{"", "", config + services, "http://s3.invalid north"},
		{"AWS_ENDPOINT_URL http://b.invalid", "", config + services, "http://b.invalid north"},
		{"AWS_PROFILE b", "", config + "[profile b]\nendpoint_url = http://b.invalid", "http://b.invalid us-east-1"},
		{"AWS_PROFILE b", "", config, "the profile b"},
		{"", "", config + "services = own", "[services own]"},
		{"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS True", "", config, "ignore_configured_endpoint_urls"},
	} {
		setEnv(t, strings.Fields(c.env)...)
		setFiles(t, c.credentials, c.config)
		l, err := Parse("s3://bucket")
		if got := fmt.Sprint(&l.endpoint, " ", l.region, " ", err); !strings.Contains(got, c.want) {
			t.Errorf("%q: got %q", c, got)
		}
	}
}

// TestMetadataVariables relies on openAt, which lets the client reach only the test's own server.
func TestMetadataVariables(t *testing.T) {
	for _, disabled := range []bool{false, true} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case strings.Contains(r.Header.Get("Authorization"), "Credential=ROLE/"):
				w.WriteHeader(http.StatusNoContent)
			case strings.HasSuffix(r.URL.Path, "/role"):
				fmt.Fprint(w, `{"Code":"Success","AccessKeyId":"ROLE","SecretAccessKey":"hush"}`)
			default:
				fmt.Fprint(w, "role")
			}
		}))
		setEnv(t, "AWS_EC2_METADATA_SERVICE_ENDPOINT", server.URL+"/", "AWS_EC2_METADATA_DISABLED", fmt.Sprint(disabled))
		b, err := openAt(t, server, "&credentials=instance")
		if err == nil {
			err = b.Delete(t.Context(), "key")
		}
		if (err != nil) != disabled {
			t.Errorf("disabled %t: %v", disabled, err)
		}
	}
}
