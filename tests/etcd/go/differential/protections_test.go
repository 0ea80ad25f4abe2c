package differential

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/kvstore/kvstore/tests/etcd/go/cluster"
)

var tlsVersions = []uint16{tls.VersionTLS12, tls.VersionTLS13}

var clientKey = required(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))

// replaceFile writes a file atomically, because servers reload it.
func replaceFile(t *testing.T, path string, content []byte) {
	if err := os.WriteFile(path+".new", content, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

func certificatePEM(certificate []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate})
}

// writeClientFiles writes a new key to STEM.key and its certificate to STEM.crt, and returns the certificate.
func (a authority) writeClientFiles(t *testing.T, stem, name string) []byte {
	key := required(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	certificate := a.issue(certificateTemplate(name), key)
	replaceFile(t, stem+".crt", certificatePEM(certificate))
	replaceFile(t, stem+".key", pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: required(x509.MarshalPKCS8PrivateKey(key))}))
	return certificate
}

// revokeCertificates replaces the revocation list of both servers, and returns etcd's flag for the list.
func (p *securedPair) revokeCertificates(certificates ...[]byte) string {
	now := time.Now()
	list := &x509.RevocationList{Number: big.NewInt(now.UnixNano()), ThisUpdate: now.Add(-time.Minute), NextUpdate: now.Add(time.Hour)}
	for _, certificate := range certificates {
		entry := x509.RevocationListEntry{SerialNumber: required(x509.ParseCertificate(certificate)).SerialNumber, RevocationTime: list.ThisUpdate}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, entry)
	}

	path := filepath.Join(p.directory, "ca.crl")
	replaceFile(p.t, path, required(x509.CreateRevocationList(rand.Reader, list, p.ca.certificate, p.ca.key)))
	return "--client-crl-file=" + path
}

func (p *securedPair) addCertificateTenant() {
	p.enableAuth()
	p.addTenant("ada", "/a/")
	p.operate("user set ada --certificate CN:ada")
}

// expectAccess checks that both servers accept, or both reject, a write with a certificate for clientKey.
func (p *securedPair) expectAccess(what string, certificate []byte, isAccepted bool) {
	p.t.Helper()
	for _, version := range tlsVersions {
		s := p.withCertificate(version, certificate, clientKey)
		for i, result := range send[pb.PutResponse](s, pb.KV_Put_FullMethodName, &pb.PutRequest{Key: []byte("/a/1")}) {
			if (result.err == nil) != isAccepted {
				p.t.Errorf("%s, %s, %s: %v", serverNames[i], tls.VersionName(version), what, result)
			}
		}
	}
}

func TestSecurityRevocationList(t *testing.T) {
	p := newSecurityFiles(t)
	issueBothVersions := func() [][]byte {
		return [][]byte{p.ca.issue(certificateTemplate("ada"), clientKey), p.ca.issueVersion1(certificateTemplate("ada"), clientKey)}
	}
	early, late, valid := issueBothVersions(), issueBothVersions(), issueBothVersions()
	p.start(cluster.Options{Flags: []string{p.revokeCertificates(early...)}})
	p.addCertificateTenant()
	for i := range early {
		p.expectAccess("revoked before the start", early[i], false)
		p.expectAccess("not revoked yet", late[i], true)
	}

	p.revokeCertificates(slices.Concat(early, late)...)
	p.nodes[0].Signal(syscall.SIGHUP)
	eventually(t, "the node loads the list", func() bool {
		s := p.withCertificate(tls.VersionTLS13, late[0], clientKey)
		return send[pb.RangeResponse](s, pb.KV_Range_FullMethodName, &pb.RangeRequest{Key: []byte("/a/1")})[1].err != nil
	})
	for i := range late {
		p.expectAccess("revoked online", late[i], false)
		p.expectAccess("never revoked", valid[i], true)
	}
}

func TestSecurityExpiredAuthority(t *testing.T) {
	p := newSecurityFiles(t)
	template := certificateTemplate("expired-ca")
	template.NotAfter = time.Now().Add(-time.Minute)
	expired := newAuthorityFrom(template)
	replaceFile(t, p.directory+"/ca.crt", slices.Concat(certificatePEM(expired.certificate.Raw), certificatePEM(p.ca.certificate.Raw)))
	p.start(cluster.Options{})
	p.addCertificateTenant()

	ada := certificateTemplate("ada")
	p.expectAccess("a valid CA", p.ca.issue(ada, clientKey), true)
	p.expectAccess("an expired CA", expired.issue(ada, clientKey), false)
	p.expectAccess("an expired CA and version 1", expired.issueVersion1(ada, clientKey), false)
}

func TestSecurityCertificateAndPassword(t *testing.T) {
	p := newSecurityFiles(t)
	p.start(cluster.Options{Settings: []string{"kvstore.security.client-certificates=required"}})
	p.enableAuth()
	p.addLogin("root", "--role admin")
	login := &pb.AuthenticateRequest{Name: "root", Password: "root"}
	certificate := p.ca.issue(certificateTemplate("machine"), clientKey)
	p.expectAccess("only the certificate", certificate, false)

	for _, version := range tlsVersions {
		for i, server := range serverNames {
			connect := func(certificate []byte, options ...grpc.DialOption) connection {
				return p.withCertificate(version, certificate, clientKey, options...).connections[i]
			}
			if _, err := pb.NewAuthClient(connect(nil)).Authenticate(t.Context(), login); err == nil {
				t.Errorf("%s accepts a password without a certificate", server)
			}

			token := authToken(required(pb.NewAuthClient(connect(certificate)).Authenticate(t.Context(), login)).Token)
			for _, presented := range [][]byte{certificate, nil} {
				_, err := pb.NewKVClient(connect(presented, grpc.WithPerRPCCredentials(token))).Put(t.Context(), &pb.PutRequest{Key: []byte("key")})
				if (err == nil) != (presented != nil) {
					t.Errorf("%s, a token, certificate %v: %v", server, presented != nil, err)
				}
			}
		}
	}
}

// migrationOverTLS gives etcd a key, and returns the arguments that migrate it with the client files `stem`.
func (p *securedPair) migrationOverTLS(stem string) string {
	required(pb.NewKVClient(p.dial(p.etcd.Address)).Put(p.t.Context(), &pb.PutRequest{Key: []byte("key")}))
	return fmt.Sprintf("etcd migrate --from=https://%s --from-cacert=%s/ca.crt --from-cert=%s.crt --from-key=%[3]s.key", p.etcd.TLSAddress, p.directory, stem)
}

// expectDetected runs a migration, and compares the first flag of each protection that it has detected.
func (p *securedPair) expectDetected(arguments string, expected ...string) string {
	p.t.Helper()
	var log strings.Builder
	command := p.nodes[0].Command(p.directory, strings.Fields(arguments+" --output=json")...)
	command.Stderr = &log
	var summary struct {
		Protections []struct {
			Etcd     string
			Detected bool
		}
	}
	if output, err := command.Output(); err != nil || json.Unmarshal(output, &summary) != nil {
		p.t.Fatalf("%s: %v\n%s%s", arguments, err, output, log.String())
	}

	var detected []string
	for _, protection := range summary.Protections {
		if protection.Detected {
			detected = append(detected, strings.Split(protection.Etcd, ",")[0])
		}
	}
	if !slices.Equal(detected, expected) {
		p.t.Errorf("detected %q instead of %q", detected, expected)
	}
	expectTexts(p.t, log.String(), append(expected, "--client-crl-file", "ca.crl", "--peer-cert-allowed-cn", "--auth-token-ttl")...)
	return log.String()
}

func TestSecurityMigrationNamesProtections(t *testing.T) {
	p := newSecuredNode(t)
	stem := filepath.Join(t.TempDir(), "client")
	p.ca.writeClientFiles(t, stem, "root")
	from := func(flags ...string) string {
		p.etcd = cluster.Start(t, cluster.Etcd, cluster.Options{Security: p.directory, Flags: flags})[0]
		return p.migrationOverTLS(stem)
	}

	p.expectDetected(from("--client-cert-auth=false", "--trusted-ca-file=") + " --dry-run")
	p.expectDetected(from("--tls-max-version=TLS1.2", "--cipher-suites=TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256")+" --dry-run",
		"--client-cert-auth", "--cipher-suites")

	replaceFile(t, stem+".password", []byte("root"))
	live := from("--tls-min-version=TLS1.3", "--auth-token=jwt,sign-method=RS256,priv-key="+p.directory+"/tls.key")
	p.enableAuth()
	p.expectDetected(live+" --dry-run --from-user=root --from-password-file="+stem+".password", "--client-cert-auth", "--tls-min-version", "--auth-token=jwt")

	offline := "etcd migrate --from-snapshot=" + cluster.SaveSnapshot(t, p.etcd.Address, "--user=root:root")
	for _, action := range []string{" --dry-run", ""} {
		expectTexts(t, p.expectDetected(offline+action), "client-certificates: required", "--tls-min-version", "--cipher-suites", "--auth-token=jwt")
	}

	for setting, lost := range map[string][]string{
		"kvstore.security.required=false":               {"etcdctl auth enable", "--cert-file", "--client-cert-auth", "--tls-min-version"},
		"kvstore.security.client-certificates=required": {"--tls-min-version"},
	} {
		p.nodes = cluster.Start(t, cluster.Kvstore, cluster.Options{Security: p.directory, Settings: []string{setting}})
		p.expectDetected(live+" --yes --skip-users", lost...)
	}
}

func TestSecurityMigrationUsesRenewedCertificate(t *testing.T) {
	p := newSecurityFiles(t)
	p.start(cluster.Options{Flags: []string{p.revokeCertificates(), "--unsafe-no-fsync=false"}})
	stem := filepath.Join(t.TempDir(), "client")
	old := p.ca.writeClientFiles(t, stem, "copier")

	log := required(os.Create(stem + ".log"))
	defer log.Close()
	printed := func() string { return string(required(os.ReadFile(log.Name()))) }
	migration := p.nodes[0].Command(p.directory, strings.Fields(p.migrationOverTLS(stem)+" --cut-over-file="+stem+".done")...)
	migration.Stdout = log
	migration.Stderr = log
	if err := migration.Start(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the migration catches up", func() bool { return strings.Contains(printed(), "caught up") })

	// The first attempts to reconnect see an unfinished renewal.
	replaceFile(t, stem+".key", nil)
	p.etcd.Kill()
	eventually(t, "the migration reads the files again", func() bool { return strings.Contains(printed(), "using the previous files") })

	p.ca.writeClientFiles(t, stem, "copier")
	p.revokeCertificates(old)
	p.etcd.Start()
	p.etcd.WaitHealthy()
	required(pb.NewKVClient(p.dial(p.etcd.Address)).Put(t.Context(), &pb.PutRequest{Key: []byte("later")}))

	replaceFile(t, stem+".done", nil)
	if err := migration.Wait(); err != nil {
		t.Error(err)
	}
	expectTexts(t, printed(), "migrated 2 keys")
}
