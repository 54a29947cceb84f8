//! Each language stems its words, and no word stops the server.

use std::assert_matches;

use redstart_base::rng::Rng;

use super::{call, found, start};
use crate::harness::Reply;

/// The name of a language, two forms of one word, some letters and some affixes.
#[rustfmt::skip]
const LANGUAGES: [(&str, [&str; 2], &str, &str); 29] = [
    ("arabic", ["الكتاب", "كتابها"], "اأإآبتةدرسعفقكلمنهويىءؤئـًّﻻ", "ال وال بال لل است ات ون ين ها هم كما نا ني وا تما"),
    ("armenian", ["քաղաքներ", "քաղաքից"], "աբգդեէըթիլկհմյնոռստրցւքօև", "ներ ները ում ից ով ություն ական ել ացնել եցինք"),
    ("basque", ["mendiak", "mendiko"], "abdegiklmnñorstuxz", "ak aren etan ko tik tasun garri keria tzaile tzen ago"),
    ("catalan", ["cantaven", "cantarem"], "aàbcçdeèéiíïl·mnoòórstuúü", "ament acions itat aven arem essin ista ós íssim"),
    ("chinese", ["保温杯", "保溫杯"], "中华華人民国國机機保温溫杯的〇𠮷，ａＡ１a1", "耳机 耳機 共和国 手机 iphone 们 ５克"),
    ("danish", ["hestene", "hestens"], "abdefgiklmnorstuvyæøå", "ene ens erne hed heden ethed ende lig elig igst løst gd"),
    ("dutch", ["boeken", "boek"], "aäbdeëégiïjklmnoöprstuüvyz", "en ene heden heid ing end lijk baar bar ig tje se ge"),
    ("english", ["running", "runs"], "abcdegilnoprstuwxy", "s ies sses ed eed ing ingly ational ization fulness ogist ly"),
    ("finnish", ["talossa", "talosta"], "adehijklmnoprstuvyäö", "ssa stä lle ksi kin kaan nsa mme hän seen tten impi ja"),
    ("french", ["chantaient", "chanterons"], "aàâbcçdeéèêëiîïlmnoôqrstuùy", "ement ation ités euse aient èrent issant aux ière"),
    ("german", ["häuser", "hauses"], "aäbdeghiklmnoörsßtuüy", "ern em en est ung lich keit heit isch nisse erinnen ae ue"),
    ("greek", ["άνθρωπος", "ανθρώπους"], "αάβγδεέηήθιίϊΐκλμνοόπρσςτυύφχωώ", "ος ους ετε θετε ισα ιζω αμε ανε ματα ουσα ηκα ακι"),
    ("hindi", ["लड़कों", "लड़के"], "अआइएकगचतदनपबमरलसहािीुूेों़्ँ", "ों ें ियों ाएं ता ती ना ने कर ेगा ाऊंगा"),
    ("hungarian", ["házakban", "házaknak"], "aábcdeégiíjklmnoóöőrstuúüűvyz", "ban nek ért val vel ként ok ák unk jaink éi ssza ggyá"),
    ("indonesian", ["membaca", "dibaca"], "abdeghiklmnprstuy", "mem meng meny di ter ber per ke kan an i nya lah pun"),
    ("irish", ["mbád", "bád"], "aábcdeéfghiílmnoórstuú", "mb gc bhf ts acht eacht íocht aíonn aimid eadh amh úil"),
    ("italian", ["parlavano", "parleremo"], "aàbcdeèéghiìlmnoòqrstuù", "amente azione ità ando gliela avano eremo issero che"),
    ("lithuanian", ["namuose", "namams"], "aąbčdeęėgiįyjklmnorsštuųūž", "as uose ams iais ėje ojime ysime damas čių džio iukas"),
    ("nepali", ["किताबहरू", "किताबलाई"], "अआएकगछतदनपबभमयरलसहािीुूेैों्ँ", "हरू लाई ले मा को का बाट सँग ेको छन् थ्यो नेछ"),
    ("norwegian", ["hestene", "hestens"], "abdefgijklmnorstuvyæøåêò", "ene ens het hetene ende erte ers ast leg elig lov dt"),
    ("portuguese", ["falavam", "falaremos"], "aáâãbcçdeéêgiílmnoóôõrstuú", "amente ação ações idade avam aremos ência ível ões"),
    ("romanian", ["copilului", "copilul"], "aăâbcdeiîlmnorsșştțţu", "ului ul ilor ele ație itate ează ește eşte ând aserăm"),
    ("russian", ["книгами", "книгах"], "абвгдеёжиклмнорстушщъыьэюя", "ами ах ость ейше вшись ся ующ ого ёт ёнными нн"),
    ("serbian", ["градовима", "gradovi"], "aeioubcčćdđjlmnrsštvžаеиођљњћџ", "ovima ama ije ijeg ajući ovati skog ости има ама"),
    ("spanish", ["hablaban", "hablaremos"], "aábcdeégiílmnñoórstuúüy", "amente ación acion idad ándo selo aban aremos yendo gue"),
    ("swedish", ["hästarna", "hästens"], "abdefgiklmnorstuvyåäö", "arna ens het heterna ande aste et lig els öst fullt"),
    ("tamil", ["மரங்கள்", "மரங்களை"], "அஇஉஎகஙசடணதநபமயரலவளறனாிீுூெேைொோ்", "கள் ங்கள் களை ில் க்கு ுடன் ும் ான கிறது வா"),
    ("turkish", ["kitaplar", "kitaplardan"], "abcçdegğıiİklmnoöprsştuüyz", "lar leri dan nin ında ki dır miş yken sınız ymuş"),
    ("yiddish", ["קינדער", "קינד"], "אבגדהוזטיכךלמםנןסעפףצקרשתװױײִַָּ", "ער ען עס סט גע פאר צו ונג הייט לעך דיק ות"),
];

#[test]
fn search_each_language_finds_another_form_of_a_word() {
    let (_server, client) = &mut start("");
    for (language, [written, searched], _, _) in LANGUAGES {
        call(client, &format!("FT.CREATE i LANGUAGE {language} SCHEMA t TEXT; HSET d t {written}"));
        assert_eq!(found(client, searched), "d", "{language}");
        call(client, "FT.DROPINDEX i DD");
    }
}

#[test]
fn search_dutch_has_the_stems_of_redisearch() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i LANGUAGE dutch SCHEMA t TEXT");
    assert!(call(client, "FT.EXPLAIN i lichamelijke").text().contains("+licham(expanded)"));
}

#[test]
fn search_greek_words_that_once_stopped_the_server_are_found() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i LANGUAGE greek SCHEMA t TEXT");
    for word in ["αντίθετε", "ανυπέρθετε", "εμπύρετε", "ισαισα"] {
        for command in [&format!("HSET d t καλημέρα·{word}"), "DEBUG RELOAD"] {
            call(client, command);
            assert_eq!(found(client, word), "d", "{word}");
        }
    }
}

#[test]
fn search_word_without_a_stem_matches_only_itself() {
    let (_server, client) = &mut start("");
    call(client, "FT.CREATE i LANGUAGE greek SCHEMA t TEXT INDEXEMPTY; HSET a t ήσαν; HSET b t όντας");
    client.call(&["HSET", "c", "t", ""]);
    assert_eq!(found(client, "ήσαν"), "a");
}

/// Joins letters, affixes, and a few characters whose size or lower case is unusual.
fn random_word(rng: &mut Rng, letters: &[char], affixes: &[&str]) -> String {
    const UNUSUAL: [char; 8] = ['İ', 'ẞ', 'Σ', 'ǅ', '’', '\u{301}', '中', '😀'];
    let mut word = String::from(letters[rng.index(letters.len())]);
    for _ in 0..=rng.below(5) {
        match rng.below(20) {
            0 => word.push(UNUSUAL[rng.index(UNUSUAL.len())]),
            1..10 => word.push(letters[rng.index(letters.len())]),
            10..18 => word.push_str(affixes[rng.index(affixes.len())]),
            _ => word.insert_str(0, affixes[rng.index(affixes.len())]),
        }
    }
    if rng.below(10) == 0 { word.chars().flat_map(char::to_uppercase).collect() } else { word }
}

#[test]
fn search_random_words_of_each_language_are_indexed_found_and_highlighted() {
    let ((_server, client), mut rng) = (&mut start(""), Rng::new(1));
    for (language, [known, _], letters, affixes) in LANGUAGES {
        let (letters, affixes) = (Vec::from_iter(letters.chars()), Vec::from_iter(affixes.split(' ')));
        call(client, &format!("FT.CREATE i LANGUAGE {language} STOPWORDS 0 SCHEMA t TEXT"));
        for _ in 0..10 {
            let words: Vec<_> = (0..200).map(|_| random_word(&mut rng, &letters, &affixes)).collect();
            let text = format!("{} {known}", words.join(" "));
            assert_matches!(client.call(&["HSET", "d", "t", &text]), Reply::Int(_), "{language}: {text}");
            let query = format!("{known}|{}|%{}%|{}*", words[0], words[1], words[2]);
            let reply = call(client, &format!("FT.SEARCH i {query} HIGHLIGHT DIALECT 2"));
            let marked = reply.list()[2].list()[1].text();
            assert!(marked.ends_with("</b>"), "{language}: {query}: {marked}");
            assert_eq!(marked.replace("<b>", "").replace("</b>", ""), text, "{language}: {query}");
            call(client, &format!("FT.SEARCH i {query} SUMMARIZE DIALECT 2"));
        }
        call(client, "FT.DROPINDEX i DD");
    }
}
