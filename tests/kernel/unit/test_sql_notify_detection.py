"""Only code that can run counts as a notification or a call."""

import pytest

from coordination.kernel.sql_notify_detection import called_names, notifies


@pytest.mark.parametrize(
    "sql",
    [
        "NOTIFY jobs",
        'select 1;notify"Jobs", %s',
        "NOTIFY %s",
        'NOTIFY "all jobs"',
        "NOTIFY/**/jobs -- why",
        "UNLISTEN *",
        "SELECT pg_catalog.\"pg_notify\" /* why */ ('a', '')",
        "SELECT '--', pg_notify('a', '')",
        "SELECT 1 AS \"it's\", pg_notify('a', '')",
        r"SELECT E'\'', pg_notify('a', '')",
        r"SELECT date'\', pg_notify('a', '')",
        "SELECT 1 AS a$b$, $1, pg_notify('a', '')",
        "DECLARE rows CURSOR WITH HOLD FOR SELECT 1",
        "SELECT pg_export_snapshot()",
        "BEGIN IF true THEN NOTIFY jobs; END IF; END",
        "DO 'BEGIN PERFORM pg_notify(''a'', ''''); END'",
        "DO $a$ BEGIN EXECUTE $b$NOTIFY jobs$b$; END $a$",
        "BEGIN command := 'NOTIFY ' || channel; EXECUTE command; END",
        "BEGIN EXECUTE 'NOTIFY jobs_' || id; END",
        "BEGIN EXECUTE 'NOTIFY \"' || channel || '\"'; END",
        "BEGIN EXECUTE format('NOTIFY %1$I, %2$L', channel, payload); END",
    ],
)
def test_notification_is_detected(sql):
    assert notifies(sql)


@pytest.mark.parametrize(
    "sql",
    [
        "-- notify jobs\nSELECT 1",
        "SELECT 1 /* a /* b */; notify jobs; */",
        "SELECT 1 /* ; notify jobs",
        "SELECT '; notify jobs', $a$ $$; notify jobs; $a$",
        r"SELECT E'\'; notify jobs; '",
        'SELECT 1 AS "; notify jobs;"',
        "SELECT notify, listen FROM job",
        "SELECT CASE WHEN true THEN notify ELSE listen END, 1",
        "SELECT my_pg_notify(1), notify_all()",
        "WITH hold AS (SELECT 1) TABLE hold",
        "DECLARE id int; notify boolean; BEGIN notify := true; END",
        "DO $$ BEGIN -- notify jobs;\n RAISE 'notify jobs'; END $$",
        "INSERT INTO job VALUES ('notify jobs') ON CONFLICT DO NOTHING",
        "BEGIN EXECUTE command USING 'notify'; RAISE 'notify the owner'; END",
    ],
)
def test_mere_word_is_ignored(sql):
    assert not notifies(sql)


def test_called_names_are_whole_words_in_code():
    sql = "SELECT app.Wake (), \"Ring-All\"(), sleep, 'a()' /* b() */ -- c()"

    assert called_names(sql) == {"wake", "ring_all"}
