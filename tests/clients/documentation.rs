//! Runs the examples of `docs/protocols.md` as they are written there. With a good token they succeed, with a
//! stale one they are refused.

use std::fs;

use crate::harness::backends::{
    ACCESS_KEY, Apache, ProgramOutput, S3, SECRET_KEY, program, python_with, run,
};
use crate::harness::gate::{Gate, Setup, ask};
use crate::harness::pages::{Block, blocks, page, section};
use crate::harness::programs::with_clients;
use tempfile::TempDir;

const RULES: &str = r#"
      - name: objects
        match: { path: "/{bucket}/{*key}" }
        resource: "bucket/{bucket}"
        token: { header: Fencing-Token }
"#;

/// The page's rule for clients that can set only their User-Agent.
const BY_USER_AGENT: &str = r"token: { header: User-Agent, pattern: 'app/fencing-token\.(\d+)' }";

struct Site {
    apache: Apache,
    s3: S3,
    before_s3: Gate,
    before_dav: Gate,
    by_user_agent: Gate,
    folder: TempDir,
}

impl Site {
    fn start() -> Site {
        let (apache, s3, folder) = (Apache::start(), S3::start(), tempfile::tempdir().unwrap());
        fs::write(folder.path().join("report"), "the report").unwrap();
        let user_agent = RULES.replace("token: { header: Fencing-Token }", BY_USER_AGENT);
        Site {
            before_s3: Setup::rules(RULES).listener("errors: s3").start(s3.port),
            by_user_agent: Setup::rules(&user_agent).listener("errors: s3").start(s3.port),
            before_dav: Setup::rules(RULES).start(apache.port),
            apache,
            s3,
            folder,
        }
    }

    fn run(&self, language: &str, text: &str) -> ProgramOutput {
        let text = text
            .replace("127.0.0.1:8080", &format!("127.0.0.1:{}", self.before_s3.port))
            .replace("127.0.0.1:8081", &format!("127.0.0.1:{}", self.before_dav.port))
            .replace(
                "127.0.0.1:8082",
                &format!("127.0.0.1:{}", self.by_user_agent.port),
            );
        let interpreter = match language {
            "sh" => "/bin/sh".into(),
            _ => python_with(&["boto3", "requests"]),
        };
        let mut command = program(&interpreter, self.folder.path());
        command.args(["-c", with_clients(&text)]).envs([
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
        ]);
        run(&mut command)
    }

    /// The content of the uploaded file, in each of the two stores.
    fn reports(&self) -> [Option<String>; 2] {
        [
            self.s3.content("report"),
            fs::read_to_string(self.apache.file("/orders/report")).ok(),
        ]
    }

    fn gates(&self) -> [&Gate; 3] {
        [&self.before_s3, &self.before_dav, &self.by_user_agent]
    }

    /// How many requests of all gates had this decision.
    fn decided(&self, decision: &str) -> f64 {
        let counts = self.gates().map(|gate| gate.decided("objects", decision));
        counts.iter().sum()
    }
}

#[test]
fn each_line_of_the_document_is_let_through_with_a_good_token_and_refused_with_a_stale_one() {
    let document = page("docs/protocols.md");
    assert!(document.contains(BY_USER_AGENT));
    let mut blocks = blocks(section(&document, "### Clients without `hold`"));
    assert_eq!(blocks.len(), 3);
    let by_user_agent = blocks[1].text.replace("8080", "8082");
    blocks.push(Block {
        language: "python".into(),
        text: by_user_agent.replace(
            r#"["Fencing-Token"] = ""#,
            r#"["User-Agent"] = "app/fencing-token."#,
        ),
    });
    for Block {
        language,
        text: block,
    } in blocks
    {
        assert!(block.contains("34"), "{block}");
        let site = Site::start();
        site.run(&language, &block).assert_success();
        assert!(
            site.reports().contains(&Some("the report".into())),
            "this example wrote nothing: {block}"
        );
        assert_eq!(
            site.decided("missing"),
            0.0,
            "this example sent a request without a token: {block}"
        );
        for gate in site.gates() {
            // A read raises the mark, too. The store's response does not matter here.
            let read = ask("GET", "/orders/other").token(34);
            gate.send(read.field("User-Agent", "app/fencing-token.34"));
        }
        let reports = site.reports();
        fs::write(site.folder.path().join("report"), "a late report").unwrap();
        site.run(&language, &block.replace("34", "33")).assert_failure();
        assert!(site.decided("stale") > 0.0, "{block}");
        assert_eq!(site.reports(), reports, "{block}");
    }
}

#[test]
fn the_example_for_redis_writes_with_its_token() {
    let (server, gate) = crate::harness::redis::start();
    let example = blocks(section(&page("docs/protocols.md"), "## Redis")).remove(0);
    let script = example.text.replace("6380", &gate.port.to_string());
    run(program(&python_with(&["boto3", "requests"]), gate.folder.path()).args(["-c", &script]))
        .assert_success();
    assert!(server.client().ask("GET orders:1").contains("paid"));
}
