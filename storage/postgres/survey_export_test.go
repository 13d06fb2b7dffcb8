package postgres

// SurveyQuery is the statement of a survey.
const SurveyQuery = surveyQuery
