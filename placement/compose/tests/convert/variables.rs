//! Variables, and the files that set them.

use super::*;

#[test]
fn variables_come_from_the_environment_and_from_files() {
    let env = "# comment\nSET=2\nexport A=a # comment\nB=\"${A}\\n\\$x\"\nC='$A\nb'\n";
    let values = "$SET ${A} ${EMPTY:-d} ${EMPTY-d}. ${UNSET-${A}} ${A:+x}${UNSET+y} $$A $ 5$";
    let text = one(&format!("env_file: .env, environment: {{V: '{values}', A: own}}"));
    let stack = stack(&[("app/compose.yaml", &text), ("app/.env", env)]);
    let wanted = json!({"SET": "2", "A": "own", "B": "a\n$$x", "C": "$$A\nb", "V": "1 a d . a x $$A $$ 5$$"});
    assert_eq!((&job(&stack, "shop-a")["task"]["env"], notes(&stack)), (&wanted, String::new()));
}

#[test]
fn a_file_of_variables_uses_its_own_values_and_then_those_of_earlier_files() {
    let first = ("1.env", "HOST=a\nDB=d\n");
    let second = ("2.env", "HOST=b\nURL=$HOST/$DB\n");
    let of_service = stack(&[("c.yaml", &one("env_file: [1.env, 2.env]")), first, second]);
    let text = one("environment: [URL]");
    let named = |input: &mut Input| input.env_files = vec!["1.env".into(), "2.env".into()];
    let of_command = with(&[("c.yaml", &text), first, second], &Facts::default(), named).unwrap();
    for stack in [of_service, of_command] {
        assert_eq!(job(&stack, "shop-a")["task"]["env"]["URL"], "b/d");
    }
}

#[test]
fn a_line_of_an_env_file_prefers_the_project_then_the_service_then_earlier_lines() {
    let stack = stack(&[
        ("c.yaml", &one("env_file: [1.env, 2.env], environment: [HOST=own, USER=own]")),
        (".env", "HOST=a\nSET=2\n"),
        ("1.env", "HOST=b\nSET=3\nUSER=b\nDB=b\n"),
        ("2.env", "URL=$SET/$HOST/$USER/$DB\n"),
    ]);
    assert_eq!(job(&stack, "shop-a")["task"]["env"]["URL"], "1/a/own/b");
}

#[test]
fn an_env_file_does_not_override_the_name_of_the_stack() {
    let text = one("env_file: .env");
    let lines = "COMPOSE_PROJECT_NAME=prod\nDB=$COMPOSE_PROJECT_NAME\n";
    let files = [("c.yaml", text.as_str()), (".env", lines)];
    let stack = with(&files, &Facts::default(), |input| input.stack = Some("test".into())).unwrap();
    assert_eq!(job(&stack, "test-a")["task"]["env"]["DB"], "test");
}

#[test]
fn the_name_of_the_stack_is_also_that_in_its_variable() {
    let text = format!("name: own\n{}", one("environment: {N: $COMPOSE_PROJECT_NAME}"));
    let env = "COMPOSE_PROJECT_NAME=set";
    for (env, given, wanted) in [("", None, "own"), (env, None, "set"), (env, Some("given"), "given")] {
        let named = |input: &mut Input| input.stack = given.map(String::from);
        let stack = with(&[("c.yaml", &text), (".env", env)], &Facts::default(), named).unwrap();
        assert_eq!(job(&stack, &format!("{wanted}-a"))["task"]["env"]["N"], wanted);
    }
}

#[test]
fn a_dump_command_needs_no_more_escaping_than_a_command() {
    let file =
        "services:\n  db:\n    image: db\n    x-covey: { backup: { dump: [sh, -c, 'dump $$NAME'] } }\n";
    let stack = stack(&[("compose.yaml", file)]);
    assert_eq!(stack.jobs[0].document["backup"]["dump"][2], "dump $$NAME");
}

#[test]
fn the_lines_of_an_env_file_mean_what_they_mean_in_compose() {
    for (format, line, wanted) in [
        ("", r#"A="\a\b\f\v\c\x41""#, "\x07\x08\x0c\x0b\\c\\x41"),
        ("", r#"A="\0101\0351 \012 \0777 \\0101""#, r"Aé \12 \777 \0101"),
        ("", r"A='\b\'\0101'", r"\b'\0101"),
        ("", r"A=\b#1 # comment", r"\b#1"),
        ("", "A= # no comment", "# no comment"),
        ("", "export\tA : 1\r\n", "1"),
        ("", "B='1' A=\"$B\" # comment", "1"),
        ("", "A=$OWN", "own"),
        ("raw", "B:C=1\nA= '$B' # all ", " '$$B' # all "),
    ] {
        let text = one(&format!("env_file: [{{path: v.env, format: '{format}'}}], environment: [OWN=own]"));
        let stack = stack(&[("c.yaml", &text), ("v.env", line)]);
        assert_eq!(job(&stack, "shop-a")["task"]["env"]["A"], wanted, "{line}");
    }
    for line in ["A B=1", "A/B=1", "=1", "A='1';"] {
        let refused = with(&[("c.yaml", &one("")), (".env", line)], &Facts::default(), |_| {});
        assert!(refused.unwrap_err().report.contains(".env:1: this line must be NAME=value"), "{line}");
    }
}
